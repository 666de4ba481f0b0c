//! One test for each scenario of the host. As unit tests, they would need a second build of the
//! whole simulator.

use almadia_harness::service::SCENARIOS;

/// Runs a scenario once with each of its sorts. It panics if a check fails.
fn check(name: &str) {
    let scenario = SCENARIOS.iter().find(|it| it.name == name).unwrap();
    for seed in scenario.first_seeds() {
        let _totals = scenario.check(seed);
    }
}

macro_rules! scenarios {
    ($($module:ident::$name:ident: $setting:expr, $sorts:ident;)*) => {
        mod named {$(
            #[test]
            fn $name() {
                super::check(stringify!($name));
            }
        )*}
    };
}

include!("../src/service/scenarios/table.rs");
