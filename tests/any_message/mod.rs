//! No bytes from a peer can take a node down: any message, into any node that a run can lead to.
//!
//! Owns how many runs are tried, and how a failing one is made short; what must hold stands in
//! `property.rs`, which the fuzz target shares.
//!
//! proptest creates the bytes of each step separately, so it can shorten a failing run. The steps
//! come from `arbitrary`, because the strategies of proptest do not work with the bytes of a
//! fuzzer: `prop_oneof!` drops half of the remaining bytes for each skipped alternative, and a
//! range never returns without bytes.

mod property;

use crate::common::random::from_random_bytes;
use property::{Case, Step};
use proptest::collection::vec;
use proptest::prelude::*;

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 3000,
        failure_persistence: None,
        max_shrink_iters: 20_000,
        ..ProptestConfig::default()
    })]

    #[test]
    fn any_message_into_any_node(
        pre_vote: bool,
        leaderless in prop::bool::weighted(0.3),
        steps in vec(from_random_bytes::<Step, 32>(), 0..60),
    ) {
        Case { pre_vote, leaderless, steps }.check();
    }
}
