//! Sets of groups: random runs with fixed seeds, and run loops with faults.
//!
//! `scenarios.rs` tests the sleep and the links, and `errors.rs` the input that a set rejects.

mod errors;
mod scenarios;

use almadia::multi::{Groups, Settings};
use almadia_harness::multi::{
    Counts, Io, MemLog, Outcome, Process, Ranges, Set, Situation, run, run_with,
};

#[test]
fn random_runs_keep_the_rules_and_reach_each_situation() {
    let mut total = Counts::default();
    for seed in 0..150 {
        total += run(seed).unwrap();
    }
    for &situation in Situation::ALL {
        assert!(total[situation] >= 10, "{situation:?} is rare:\n{total}");
    }
}

#[test]
fn a_seed_determines_its_run() {
    assert_eq!(run(3), run(3));
}

const SKIPS_EMPTY_PARCELS: u8 = 0;
const SKIPS_THE_LOG: u8 = 1;
const REUSES_ITS_START: u8 = 2;

struct Faulty<const FAULT: u8>(Set);

impl<const FAULT: u8> Process for Faulty<FAULT> {
    fn start(settings: Settings, engine: Ranges, log: MemLog) -> Outcome<Self> {
        Ok(Self(Groups::open(settings, engine, log)?))
    }

    fn set(&mut self) -> &mut Set {
        &mut self.0
    }

    fn idle(&mut self, io: &mut Io) -> Outcome {
        let writes = self.0.work(|mut parcel| {
            if FAULT == REUSES_ITS_START {
                parcel.start = 1;
            }
            if FAULT != SKIPS_EMPTY_PARCELS || !parcel.contents.is_empty() {
                io.send(parcel);
            }
        })?;
        match writes {
            Some(writes) if FAULT == SKIPS_THE_LOG => self.0.written(writes)?,
            Some(writes) => io.store(writes),
            None => {}
        }
        Ok(())
    }
}

#[test]
fn a_faulty_loop_is_caught_and_its_report_has_the_seed_and_the_events() {
    for (run, what) in [
        (
            run_with::<Faulty<SKIPS_EMPTY_PARCELS>> as fn(_) -> _,
            "no rest",
        ),
        (run_with::<Faulty<SKIPS_THE_LOG>>, "has stopped"),
        (run_with::<Faulty<REUSES_ITS_START>>, "no rest"),
    ] {
        let violation = (0..5).find_map(|seed| run(seed).err()).expect(what);
        let text = violation.to_string();
        assert!(violation.what.contains(what), "{text}");
        assert!(text.starts_with(&format!("seed {}: ", violation.seed)));
        assert!(text.lines().count() > 3, "{text}");
    }
}
