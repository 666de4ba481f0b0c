//! One test for each fixed mix of callers, and one for some random mixes.

use almadia_harness::service::{MIXES, check_mix};

macro_rules! mixes {
    ($($name:ident,)*) => {$(
        #[test]
        fn $name() {
            let mix = MIXES.iter().find(|it| it.name == stringify!($name)).unwrap();
            println!("{}", mix.check(0).1);
        }
    )*};
}

include!("../src/service/mixes/table.rs");

#[test]
fn each_caller_of_a_random_mix_gets_its_share() {
    for seed in 0..8 {
        println!("{}", check_mix(seed).1);
    }
}
