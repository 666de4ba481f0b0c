//! The integration tests of the codec, as one program, which is built and linked once.
//!
//! Owns only the list of the modules. `cargo test -p almadia-proto wire::` runs the tests of one
//! module.

#[path = "../../tests/common"]
mod common {
    pub(crate) mod draw;
    pub(crate) mod random;
}
mod any_bytes;
mod wire;
