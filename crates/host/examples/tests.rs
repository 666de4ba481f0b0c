//! The tests of the examples' state machines. They need the harness, so they belong to the package `almadia-host-tests`.

#[expect(dead_code, reason = "the example has a main function")]
mod database;

#[expect(
    clippy::module_inception,
    reason = "the folder of the example has the name of its service"
)]
mod queue {
    pub(crate) mod queue;
}

mod queue_2 {
    pub(crate) mod queue;
}

mod tests {
    mod database;
    mod queue;
}
