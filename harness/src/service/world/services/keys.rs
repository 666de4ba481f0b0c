//! Typed calls with keys, and the fixed courses that check how long keys are kept.

use std::sync::atomic::Ordering::Relaxed;

use almadia_host::host_engine::{Key, REPEATED, Settings};
use bytes::Bytes;

use super::super::{FIRST, World};
use crate::service::ledger::LIST_BYTES;
use crate::service::network::SECOND;
use crate::service::observed::{Observed, encode};

/// The default of `keep_keys`, in milliseconds. No run takes this long, but its clocks jump further.
const KEY_TIME: u64 = Settings::KEY_TIME.as_millis() as u64;
/// This memory is enough for four short keys, but not for a list as their reply.
const FEW_BYTES: u64 = 2 * LIST_BYTES as u64;

fn key(name: u64, keep_milliseconds: u64, max_bytes: u64) -> Key {
    Key {
        name: name.to_string().into(),
        keep_milliseconds,
        max_bytes,
    }
}

impl<const DISK: bool> World<'_, DISK> {
    /// Returns the command of a typed call, which can repeat an earlier one with its key.
    pub(in super::super) fn typed_command(
        &mut self,
        at: usize,
        group: u64,
        number: u64,
    ) -> Option<Bytes> {
        let earlier = self.services.keyed.get(self.dice.position(20));
        let (bytes, text) = if self.services.forgets_keys {
            let time = [100, 2000][self.dice.position(2)];
            let key = key(self.dice.below(8), time, FEW_BYTES);
            self.new_command(at, group, Some(&key))?
        } else if let Some((_, bytes, text)) = earlier.filter(|it| it.0 == group).cloned() {
            self.totals.retries += 1;
            (bytes, format!("{text}, again with its key"))
        } else if self.dice.chance(300) {
            let (bytes, text) =
                self.new_command(at, group, Some(&key(number, KEY_TIME, u64::MAX)))?;
            self.services.keyed.truncate(4);
            self.services
                .keyed
                .insert(0, (group, bytes.clone(), text.clone()));
            (bytes, text)
        } else {
            self.new_command(at, group, None)?
        };
        self.history.lock().texts.insert(number, text);
        Some(bytes)
    }

    fn new_command(&mut self, at: usize, group: u64, key: Option<&Key>) -> Option<(Bytes, String)> {
        let (program, handle) = (self.program(at)?, self.handle(at, group)?.clone());
        let call = |it: &Observed<DISK>| program.call(it.state(), &mut self.dice, key);
        handle.read_stale(call).ok()
    }

    /// Makes a call with a new command, and returns its result.
    fn call_once(&mut self, at: usize, key: &Key) -> Bytes {
        let (command, _) = self
            .new_command(at, FIRST, Some(key))
            .expect("the host runs");
        let number = self.next_number();
        self.send_write(at, FIRST, number, encode(number, &command, 0));
        self.wait_until("a call does not return", 10 * SECOND, |it| {
            !it.is_calling("write")
        });
        let result = self.history.lock().group(FIRST).result(number);
        result.expect("the call was applied")
    }

    fn is_kept(&mut self, at: usize, key: &Key) -> bool {
        let is_kept = self.call_once(at, key)[0] == REPEATED;
        self.totals.retries += u64::from(is_kept);
        is_kept
    }

    /// A late clock in the only majority holds the time of the group back, which then jumps ahead.
    pub(super) fn keys_are_kept_for_their_time(&mut self) {
        let leader = self.calm();
        let (late, away) = ((leader + 1) % 3, (leader + 2) % 3);
        self.end_process(away, false);
        self.machines[away].starts_at = Some(self.now + 20 * SECOND);
        self.services.errors[late].store(-86_400_000, Relaxed);
        self.jump(3600 * SECOND);
        self.pass(4 * SECOND);
        let key = key(1, 8000, u64::MAX);
        assert!(!self.is_kept(late, &key), "a new key is known");
        self.services.errors[late].store(0, Relaxed);
        for _ in 0..3 {
            self.pass(2 * SECOND);
            assert!(self.is_kept(leader, &key), "a key expires early");
        }
        self.pass(3 * SECOND);
        assert!(!self.is_kept(late, &key), "a key does not expire");
        self.totals.forgotten_keys += 1;
    }

    pub(super) fn keys_stay_within_their_memory(&mut self) {
        self.calm();
        self.services.forgets_keys = true;
        let (at, key) = (self.dice.position(3), |name| key(name, KEY_TIME, FEW_BYTES));
        let is_list = |&name: &u64| self.call_once(at, &key(name)).len() > LIST_BYTES && name > 4;
        let last = (0..).find(is_list).expect("the search has no end");
        assert_eq!(
            self.call_once(at, &key(last)),
            [REPEATED][..],
            "replies exceed their memory"
        );
        assert!(
            self.is_kept(at, &key(last - 3)),
            "a key is dropped although it fits"
        );
        assert!(
            !self.is_kept(at, &key(last - 4)),
            "keys exceed their memory"
        );
        self.totals.forgotten_keys += 1;
    }
}
