//! The scenarios about the time and the memory for which services keep idempotency keys.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use almadia_host::host_engine::{
    Bounds, FORGOTTEN, Key, KeyFormat, KeyId, OTHER_COMMAND, REPEATED, REPLY, TOO_MANY_KEYS,
};
use bytes::Bytes;

use crate::Dice;
use crate::service::clients::{FEW_BYTES, KEY_TIME, key};
use crate::service::code::LIST_BYTES;
use crate::service::record::CallId;
use crate::service::units::{FIRST, SECOND};
use crate::service::world::World;

/// Makes a call with a new command, and returns its result.
fn call_once(world: &mut World<'_>, at: usize, key: &Key) -> Bytes {
    call_wrapped(world, at, key, |call| call)
}

/// Like `call_once`, but sends what `wrap` makes of the encoded call.
fn call_wrapped(
    world: &mut World<'_>,
    at: usize,
    key: &Key,
    wrap: impl FnOnce(Bytes) -> Bytes,
) -> Bytes {
    let mut number = 0;
    let mut dice = Dice::new(world.dice.below(u64::MAX));
    world.use_clients(|clients, operator, console| {
        let command =
            console.typed_command((at, FIRST), console.handle(at, FIRST), &mut dice, Some(key));
        let (command, text) = command.expect("the host runs");
        let numbered = console.numbered(&wrap(command), 0, Some(text));
        number = numbered.0;
        clients.send(
            operator,
            console,
            CallId {
                number,
                at,
                group: FIRST,
            },
            (numbered.1, false),
        );
    });
    world.wait_until("a call does not return", 10 * SECOND, |it| {
        !it.is_calling("write")
    });
    let result = world.cluster.history.lock().group(FIRST).result(number);
    result.expect("the call was applied")
}

fn is_kept(world: &mut World<'_>, at: usize, key: &Key) -> bool {
    let is_kept = call_once(world, at, key)[0] == REPEATED;
    world.cluster.totals.retries += u64::from(is_kept);
    is_kept
}

/// A late clock in the only majority holds the time of the group back, which then jumps ahead.
pub(super) fn keys_are_kept_for_their_time(world: &mut World<'_>) {
    let leader = world.wait_until_healthy();
    let (late, away) = ((leader + 1) % 3, (leader + 2) % 3);
    world.cluster.end_process(away, false);
    world.cluster.machines[away].starts_at = Some(world.cluster.now + 20 * SECOND);
    world.cluster.machines[late]
        .clock_error
        .store(-86_400_000, Relaxed);
    world.cluster.jump(3600 * SECOND);
    world.pass(4 * SECOND);
    let key = key(1, 8000, u64::MAX);
    assert!(!is_kept(world, late, &key), "a new key is known");
    world.cluster.machines[late].clock_error.store(0, Relaxed);
    for _ in 0..3 {
        world.pass(2 * SECOND);
        assert!(is_kept(world, leader, &key), "a key expires early");
    }
    world.pass(3 * SECOND);
    assert!(!is_kept(world, late, &key), "a key does not expire");
    world.cluster.totals.forgotten_keys += 1;
}

/// The caller has given up, and could have repeated the call on another host.
pub(super) fn an_abandoned_call_does_not_outlast_its_key(world: &mut World<'_>) {
    let at = (world.wait_until_healthy() + 1) % 3;
    let end = world.now() + 20 * SECOND;
    world.cluster.network.isolate(at, end);
    world.pass(5 * SECOND);
    let (mut number, mut dice) = (0, Dice::new(world.dice.below(u64::MAX)));
    world.use_clients(|_, _, console| {
        let (handle, key) = (console.handle(at, FIRST).cloned(), key(1, 8000, u64::MAX));
        let command = console.typed_command((at, FIRST), handle.as_ref(), &mut dice, Some(&key));
        let (handle, (command, text)) = handle.zip(command).expect("the host runs");
        let numbered = console.numbered(&command, 0, Some(text));
        number = numbered.0;
        let limit = console.now() + SECOND;
        console.call_until(limit, at, ("abandoned", FIRST), async move {
            panic!("{:?} without a majority", handle.write(numbered.1).await)
        });
    });
    world.pass(20 * SECOND);
    call_once(world, at, &key(2, 8000, u64::MAX));
    let result = world.cluster.history.lock().group(FIRST).result(number);
    assert_eq!(result, None, "a call is applied after the time of its key");
}

pub(super) fn keys_stay_within_their_memory(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.cluster.config.forgets_keys = true;
    let (at, key) = (world.dice.position(3), |name| {
        key(name, KEY_TIME, FEW_BYTES)
    });
    let is_list = |&name: &u64| call_once(world, at, &key(name)).len() > LIST_BYTES && name > 4;
    let last = (0..).find(is_list).expect("the search has no end");
    assert_eq!(
        call_once(world, at, &key(last)),
        [REPEATED][..],
        "replies exceed their memory"
    );
    assert!(
        is_kept(world, at, &key(last - 3)),
        "a key is dropped although it fits"
    );
    assert!(
        !is_kept(world, at, &key(last - 4)),
        "keys exceed their memory"
    );
    world.cluster.totals.forgotten_keys += 1;
}

fn begin_with_kept_keys(world: &mut World<'_>) {
    world.wait_until_healthy();
    world.cluster.config.forgets_keys = true;
    world.wait_until("the upgrade does not end", 10 * SECOND, |it| {
        (0..3).all(|at| it.status(at, FIRST).has_ended_upgrade)
    });
}

fn kept_key(name: u64, released: &[&str], is_releasable: bool) -> Key {
    let released = Vec::from_iter(released.iter().map(|it| KeyId::of(it.as_bytes())));
    Key {
        format: KeyFormat::Kept {
            released,
            is_releasable,
        },
        ..key(name, KEY_TIME, FEW_BYTES)
    }
}

/// A proxy has sent a call to two hosts. Its caller gets one answer and releases the key, which the
/// group then drops. Other calls of the same age must still work.
pub(super) fn a_late_copy_of_a_released_call_is_refused(world: &mut World<'_>) {
    begin_with_kept_keys(world);
    let early = |call: Bytes| Bounds::default().add_to(&call, FIRST, Instant::now());
    // The horizon of the other keys begins with the first bound, so a retry needs a later one.
    let mut bounds = Bounds::default();
    let refusal = call_wrapped(world, 0, &kept_key(0, &[], true), early);
    let arrival = Instant::now();
    bounds.needs_retry(&refusal, FIRST, [arrival; 2]);
    let first = arrival + Duration::from_secs(1);
    let bounded = |call: Bytes| bounds.add_to(&call, FIRST, first);
    world.pass(SECOND);
    assert!(call_wrapped(world, 0, &kept_key(1, &[], true), bounded)[0] == REPLY);
    let is_full = |name: &u64| call_once(world, 1, &kept_key(*name, &["1"], true)) == TOO_MANY_KEYS;
    (2..100).find(is_full).expect("keys exceed their memory");
    let late = call_wrapped(world, 2, &kept_key(1, &["2"], true), bounded);
    assert_eq!(late[0], FORGOTTEN, "a released call is applied twice");
    let other = call_wrapped(world, 2, &kept_key(100, &["3"], false), bounded);
    assert_eq!(
        other[0], REPLY,
        "the releases of other callers refuse a call"
    );
}

/// Each call has a new command, so a known key is an error.
pub(super) fn a_full_group_keeps_its_keys_and_refuses_new_ones(world: &mut World<'_>) {
    begin_with_kept_keys(world);
    let call = |world: &mut World<'_>, name: u64, released: &[&str]| {
        let at = world.dice.position(3);
        call_once(world, at, &kept_key(name, released, true))
    };
    let refused = (0..100).find(|&name| call(world, name, &[]) == TOO_MANY_KEYS);
    let refused = refused.expect("keys exceed their memory");
    for name in 0..refused {
        assert_eq!(
            call(world, name, &[]),
            OTHER_COMMAND,
            "a key is dropped, or swallows a command"
        );
    }
    assert_ne!(
        call(world, refused, &["1"]),
        TOO_MANY_KEYS,
        "a release makes no room"
    );
    assert_eq!(
        call(world, 0, &[]),
        OTHER_COMMAND,
        "another key is released"
    );
    assert_eq!(call(world, refused + 1, &[]), TOO_MANY_KEYS);
}
