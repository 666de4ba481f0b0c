//! `service::simulate` reports the common faults of a state machine.

use std::io::{self, Cursor, Read};
use std::sync::atomic::{AtomicU64, Ordering};

use almadia_harness::service::simulate;
use almadia_host::{Command, StateMachine};

/// Counts bytes. Each test breaks it in one way.
#[derive(Default)]
struct Counter<const FAULT: u8> {
    sum: u64,
    commands: u64,
}

const NONE: u8 = 0;
const FORGETS_A_FIELD: u8 = 1;
const USES_THE_TIME: u8 = 2;

static TIME: AtomicU64 = AtomicU64::new(0);

impl<const FAULT: u8> StateMachine for Counter<FAULT> {
    type Output = u64;

    fn apply(&mut self, command: &Command<'_>) -> u64 {
        self.commands += 1;
        self.sum += u64::from(command.data[0]);
        match FAULT {
            USES_THE_TIME => TIME.fetch_add(1, Ordering::Relaxed),
            FORGETS_A_FIELD => self.commands,
            _ => self.sum,
        }
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Cursor::new(self.sum.to_le_bytes())))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        self.sum = u64::from_le_bytes(bytes);
        Ok(())
    }
}

fn run<const FAULT: u8>() {
    simulate(0..20, Counter::<FAULT>::default, |dice| {
        vec![dice.below(10) as u8]
    });
}

#[test]
fn a_correct_state_machine_passes() {
    run::<NONE>();
}

#[test]
#[should_panic = "`snapshot` must contain the whole state"]
fn a_field_that_the_snapshot_lacks_is_found() {
    run::<FORGETS_A_FIELD>();
}

#[test]
#[should_panic = "`apply` must depend only on the state and the command"]
fn a_result_that_depends_on_the_time_is_found() {
    run::<USES_THE_TIME>();
}
