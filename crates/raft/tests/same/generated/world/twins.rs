//! A node of this crate, and a node of raft 0.7.0 that gets the same calls and messages.
//!
//! Only the messages of the first one reach the network. After each call, all getters of both must
//! agree, except as `differences.rs` allows. If such a difference sends the nodes different ways,
//! the comparison pauses until both are idle and agree again.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::mem::take;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::{Crash, Members, Process, Steering, View};
use crate::generated::choices::Choices;
use crate::generated::differences::{Moment, Verdict, judge};
use crate::generated::shown::{Shown, Trace};
use crate::{Change, Mail};

pub(crate) const COMPARED: &str = "calls compared";
pub(crate) const NOT_COMPARED: &str = "calls during a pause";

thread_local! {
    /// The numbers of calls, and of pauses by their reasons.
    pub(crate) static COUNTS: RefCell<BTreeMap<&'static str, u64>> = RefCell::default();
}

fn count(what: &'static str, number: usize) {
    COUNTS.with_borrow_mut(|it| *it.entry(what).or_default() += number as u64);
}

pub(super) struct Twins {
    choices: Choices,
    ours: Box<dyn Process>,
    /// `None` after a panic.
    theirs: Option<Box<dyn Process>>,
    /// The values of both nodes after the last call. `None` during a pause.
    last: Option<[Shown; 2]>,
    has_paused: bool,
    has_restarted: bool,
    is_in_ready: bool,
}

impl Twins {
    pub(super) fn new(choices: Choices, [mut ours, mut theirs]: [Box<dyn Process>; 2]) -> Self {
        let last = [ours.show(), theirs.show()];
        let mut twins = Self {
            choices,
            ours,
            theirs: Some(theirs),
            last: None,
            has_paused: false,
            has_restarted: false,
            is_in_ready: false,
        };
        twins.set_last(Some(last));
        twins.compare("new", last);
        twins
    }

    fn set_last(&mut self, last: Option<[Shown; 2]>) {
        self.last = last;
        self.has_paused |= last.is_none();
        self.is_in_ready = false;
        for node in self.theirs.iter_mut().chain([&mut self.ours]) {
            node.trace().is_on = last.is_some();
        }
    }

    fn both<R>(&mut self, request: impl Fn(&mut dyn Process) -> R) -> R {
        let result = request(&mut *self.ours);
        let ours = take(&mut self.ours.trace().calls);
        let skipped = take(&mut self.ours.trace().unrecorded);
        count(NOT_COMPARED, skipped);
        let Some(twin) = &mut self.theirs else {
            return result;
        };
        let passes = ours.iter().filter(|it| it.0 == "ready").count();
        twin.trace().passes = self.last.is_some().then_some(passes);
        let has_panicked = catch_unwind(AssertUnwindSafe(|| drop(request(&mut **twin)))).is_err();
        let theirs = take(&mut twin.trace().calls);
        for (first, second) in ours.iter().zip(&theirs) {
            if self.last.is_some() {
                assert_eq!(first.0, second.0, "the programs make different calls");
                self.compare(first.0, [first.1, second.1]);
            } else {
                count(NOT_COMPARED, 1);
            }
        }
        count(NOT_COMPARED, ours.len().saturating_sub(theirs.len()));
        if has_panicked {
            count("pause: raft 0.7.0 panics", self.last.is_some().into());
            self.theirs = None;
            self.set_last(None);
        }
        assert!(
            self.last.is_none() || ours.len() == theirs.len(),
            "the programs make different numbers of calls"
        );
        result
    }

    fn judge(&self, call: &'static str, now: &[Shown; 2]) -> Verdict {
        let equal = [now[0]; 2];
        let before = self
            .last
            .as_ref()
            .filter(|_| call != "new")
            .unwrap_or(&equal);
        judge(&Moment {
            choices: &self.choices,
            call,
            has_paused: self.has_paused,
            has_restarted: self.has_restarted,
            is_in_ready: self.is_in_ready,
            ours: &now[0],
            theirs: &now[1],
            ours_before: &before[0],
            theirs_before: &before[1],
        })
    }

    fn compare(&mut self, call: &'static str, now: [Shown; 2]) {
        count(COMPARED, 1);
        let ends_ready = ["advance", "advance_append_async", "new"].contains(&call);
        self.is_in_ready = call == "ready" || self.is_in_ready && !ends_ready;
        match self.judge(call, &now) {
            Verdict::Agree => self.last = Some(now),
            Verdict::Pause(reason) => {
                count(reason, 1);
                self.set_last(None);
            }
            Verdict::Unintended(getters) => {
                panic!(
                    "after `{call}`, (getter, ours, theirs) differ: {getters:?}\n{:?}",
                    now[0]
                )
            }
        }
    }

    fn try_to_resume(&mut self) {
        let Some(theirs) = self.theirs.as_mut().filter(|_| self.last.is_none()) else {
            return;
        };
        let state = |it: View<'_>| (!it.is_busy).then_some((it.term, it.applied, it.will_crash));
        let own = state(self.ours.view());
        if own.is_some() && own == state(theirs.view()) && self.ours.disk() == theirs.disk() {
            let now = [self.ours.show(), theirs.show()];
            if matches!(self.judge("resume", &now), Verdict::Agree) {
                self.set_last(Some(now));
            }
        }
    }
}

impl Process for Twins {
    fn tick(&mut self) {
        self.both(|it| it.tick());
    }

    fn lead(&mut self, may_force: bool) {
        self.both(|it| it.lead(may_force));
    }

    fn propose(&mut self, command: u8) -> bool {
        self.both(|it| it.propose(command))
    }

    fn propose_change(&mut self, change: &Change, is_rejected: bool) {
        self.both(|it| it.propose_change(change, is_rejected));
    }

    fn transfer(&mut self, to: u64) {
        self.both(|it| it.transfer(to));
    }

    fn steer(&mut self, steering: Steering) {
        self.both(|it| it.steer(steering));
    }

    fn inactive(&self) -> Vec<u64> {
        self.ours.inactive()
    }

    fn take_reads(&mut self) -> Vec<(u8, u64)> {
        self.ours.take_reads()
    }

    fn step(&mut self, message: &[u8]) {
        self.both(|it| it.step(message));
    }

    fn report_snapshot(&mut self, to: u64, has_arrived: bool) {
        self.both(|it| it.report_snapshot(to, has_arrived));
    }

    fn compact(&mut self) {
        self.both(|it| it.compact());
    }

    fn restart(&mut self) {
        self.has_restarted = true;
        self.both(|it| it.restart());
    }

    fn plan_crash(&mut self, crash: Option<Crash>) {
        self.has_restarted |= crash.is_some();
        self.both(|it| it.plan_crash(crash));
    }

    fn work(&mut self) -> Vec<Mail> {
        let mails = self.both(|it| it.work());
        self.try_to_resume();
        mails
    }

    fn take_applied(&mut self) -> Vec<(u64, u64)> {
        self.ours.take_applied()
    }

    fn view(&self) -> View<'_> {
        self.ours.view()
    }

    fn members(&self) -> Members {
        self.ours.members()
    }

    fn trace(&mut self) -> &mut Trace {
        self.ours.trace()
    }

    fn show(&mut self) -> Shown {
        self.ours.show()
    }

    fn disk(&self) -> [u64; 4] {
        self.ours.disk()
    }
}
