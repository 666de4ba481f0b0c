//! The fixed mixes. The host `a` leads all their groups.

use super::{CallSort, Caller, Disturbance, Group, HOSTS, Mix, NamedMix, Pace};
use crate::service::units::{MILLISECOND, SECOND, Time};

macro_rules! mixes {
    ($($name:ident,)*) => {
        /// All fixed mixes.
        pub const MIXES: &[NamedMix] = &[$(NamedMix { name: stringify!($name), mix: $name }),*];
    };
}

include!("table.rs");

const MIB: u64 = 1 << 20;
/// Small writes from the leader of the first placed group.
const SMALL: Caller = Caller {
    host: 0,
    group: 0,
    sort: CallSort::Write,
    bytes: 100,
    duration: 0,
    result_bytes: 0,
    timeout: 5 * SECOND,
    pace: Pace::Open(10.0),
};

/// Returns `SMALL` with other fields.
macro_rules! caller {
    ($($field:ident $(: $value:expr)?),*) => { Caller { $($field $(: $value)?,)* ..SMALL } };
}

fn mix(round_trip_millis: Time, bandwidth: u64, callers: impl IntoIterator<Item = Caller>) -> Mix {
    let callers = Vec::from_iter(callers);
    let group = Group {
        is_first: false,
        leader: 0,
        commit_time: 0,
    };
    Mix {
        round_trip: round_trip_millis * MILLISECOND,
        bandwidth,
        groups: vec![group; callers.iter().map(|it| it.group + 1).max().unwrap_or(0)],
        callers,
        disturbance: None,
    }
}

fn on_all_hosts(caller: Caller) -> impl Iterator<Item = Caller> {
    (0..HOSTS).map(move |host| Caller { host, ..caller })
}

fn four_imports_leave_room_for_another_group() -> Mix {
    let import = |group| caller!(group, bytes: MIB, timeout: 60 * SECOND, pace: Pace::Closed(2));
    mix(50, 2 * MIB, (1..=4).map(import).chain([SMALL]))
}

fn an_import_leaves_room_for_another_host() -> Mix {
    let import = caller!(bytes: 8 << 10, timeout: 60 * SECOND, pace: Pace::Closed(200));
    mix(50, MIB, [import, caller!(host: 1, pace: Pace::Open(20.0))])
}

fn a_busy_group_answers_queries() -> Mix {
    let writes = caller!(duration: 20 * MILLISECOND, timeout: 60 * SECOND, pace: Pace::Closed(16));
    let queries = caller!(sort: CallSort::Query, pace: Pace::Open(1.0));
    mix(1, 8 * MIB, [writes, queries])
}

fn large_answers_leave_room_for_writes() -> Mix {
    let queries = caller!(host: 1, sort: CallSort::Query, bytes: 128 << 10, pace: Pace::Open(16.0));
    mix(50, MIB, [queries, caller!(host: 1, group: 1)])
}

fn slow_answers_leave_room_for_writes() -> Mix {
    let (duration, pace) = (40 * MILLISECOND, Pace::Open(75.0));
    let queries = caller!(host: 1, sort: CallSort::Query, duration, pace);
    mix(50, MIB, [queries, caller!(host: 1)])
}

fn many_watches_leave_room_for_writes() -> Mix {
    let watches = caller!(host: 1, sort: CallSort::Watch, bytes: 64 << 10, pace: Pace::Closed(120));
    let changes = caller!(pace: Pace::Open(2.0));
    mix(50, MIB, [watches, changes, caller!(host: 1, group: 1)])
}

fn large_results_leave_room_for_writes() -> Mix {
    let (result_bytes, timeout) = (256 << 10, 60 * SECOND);
    let writes = caller!(host: 1, result_bytes, timeout, pace: Pace::Closed(32));
    mix(50, MIB, [writes, caller!(host: 1, group: 1)])
}

fn a_thousand_watchers_follow_a_new_leader() -> Mix {
    let (sort, duration) = (CallSort::Watch, MILLISECOND / 10);
    let watches = caller!(host: 1, sort, duration, pace: Pace::Closed(1000));
    Mix {
        disturbance: Some(Disturbance::LeaderChange),
        ..mix(10, 8 * MIB, [watches, SMALL, caller!(host: 2)])
    }
}

fn writes_continue_after_a_slow_phase() -> Mix {
    let import = caller!(host: 1, bytes: MIB, timeout: 2 * SECOND, pace: Pace::Closed(1));
    Mix {
        disturbance: Some(Disturbance::SlowPhase),
        ..mix(10, 8 * MIB, [import, caller!(host: 2)])
    }
}

fn slow_commits_shed_nothing() -> Mix {
    let mut mix = mix(
        1,
        8 * MIB,
        [caller!(timeout: SECOND, pace: Pace::Open(100.0))],
    );
    mix.groups[0].commit_time = 200 * MILLISECOND;
    mix
}

fn distant_hosts_shed_nothing() -> Mix {
    let writes = caller!(host: 1, timeout: SECOND, pace: Pace::Bursts(1000));
    mix(200, 8 * MIB, [writes])
}

fn slow_commands_from_three_hosts_get_results() -> Mix {
    let writes = caller!(duration: 200 * MILLISECOND, timeout: 2 * SECOND, pace: Pace::Open(5.0));
    mix(1, 8 * MIB, on_all_hosts(writes))
}

fn large_commands_for_many_groups_get_results() -> Mix {
    let writes = |group| caller!(group, bytes: MIB / 8, pace: Pace::Open(0.75));
    mix(50, MIB / 4, (0..8).map(writes))
}

fn a_hot_key_gets_results() -> Mix {
    let hot = caller!(sort: CallSort::HotKey(0), timeout: SECOND);
    let cold = caller!(sort: CallSort::ColdKey, timeout: SECOND, pace: Pace::Open(20.0));
    mix(100, 8 * MIB, on_all_hosts(hot).chain([cold]))
}

fn effects_keep_up_with_their_causes() -> Mix {
    let (duration, pace) = (20 * MILLISECOND, Pace::Open(100.0));
    let orders = caller!(sort: CallSort::Order, duration, timeout: 10 * SECOND, pace);
    mix(1, 8 * MIB, [orders])
}

fn a_caller_backs_off_when_its_calls_are_late() -> Mix {
    let (duration, pace) = (200 * MILLISECOND, Pace::Closed(32));
    let mut mix = mix(
        10,
        2 * MIB,
        [caller!(host: 2, duration, timeout: SECOND, pace)],
    );
    mix.groups[0].commit_time = 200 * MILLISECOND;
    mix
}

fn slow_writers_back_off_for_late_transactions() -> Mix {
    let (duration, pace) = (200 * MILLISECOND, Pace::Open(15.0));
    let writes = |host| caller!(host, duration, timeout: 10 * SECOND, pace);
    let cold = caller!(sort: CallSort::ColdKey, timeout: SECOND, pace: Pace::Closed(1));
    mix(100, MIB, [writes(0), writes(1), cold])
}

fn a_flow_does_not_yield_to_the_queue_of_other_groups() -> Mix {
    let import = |host| caller!(host, group: 1, bytes: MIB / 10, pace: Pace::Open(8.0));
    let (duration, pace) = (20 * MILLISECOND, Pace::Closed(32));
    let writes = caller!(host: 1, duration, timeout: SECOND, pace);
    let (duration, pace) = (50 * MILLISECOND, Pace::Open(8.0));
    let hot = |host| caller!(host, sort: CallSort::HotKey(0), duration, pace);
    let cold = caller!(sort: CallSort::ColdKey, pace: Pace::Open(4.0));
    mix(
        50,
        MIB,
        [import(0), import(2), writes, hot(0), hot(1), cold],
    )
}

fn one_of_many_imports_respects_a_short_timeout() -> Mix {
    let import =
        |group| caller!(group, bytes: 4 << 10, timeout: 30 * SECOND, pace: Pace::Closed(32));
    let light = caller!(host: 1, timeout: 700 * MILLISECOND, pace: Pace::Open(4.0));
    mix(10, MIB / 4, (0..16).map(import).chain([light]))
}

fn an_import_respects_a_short_timeout_beside_a_busy_state_machine() -> Mix {
    let imports = one_of_many_imports_respects_a_short_timeout().callers;
    let slow = caller!(group: 16, duration: 200 * MILLISECOND, pace: Pace::Closed(8));
    mix(10, MIB / 4, imports.into_iter().chain([slow]))
}

fn a_flow_keeps_its_share_if_another_group_makes_calls_late() -> Mix {
    let writes = caller!(bytes: MIB / 400, pace: Pace::Open(30.0));
    let light = caller!(host: 1, timeout: 850 * MILLISECOND);
    let import = caller!(group: 1, bytes: 3 * MIB / 40, timeout: SECOND);
    mix(50, MIB / 4, [writes, light, import])
}
