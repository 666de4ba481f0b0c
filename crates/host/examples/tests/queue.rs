//! The example `queue` and its upgrade, on simulated hosts.

use almadia_harness::Dice;
use almadia_harness::service::{simulate_service, simulate_upgrade};

use crate::queue::queue::{self as old, Command, Queue};
use crate::queue_2::queue as new;

fn command(queue: &Queue, dice: &mut Dice) -> Command {
    let (text, seconds) = (dice.below(100).to_string(), dice.below(30) as u32);
    match (dice.below(3), queue.jobs.iter().next()) {
        (0, Some((&id, job))) => Command::Finish {
            id,
            attempt: job.attempt,
        },
        (1, _) => Command::Take { seconds },
        _ => Command::Add { text },
    }
}

#[test]
fn all_hosts_agree() {
    let totals = simulate_service(0..10, Queue::default, command);
    assert!(totals.timers > 0);
}

fn new_command(queue: &new::Queue, dice: &mut Dice) -> new::Command {
    let (text, delay) = (dice.below(100).to_string(), dice.below(2) as u32);
    match (dice.below(3), queue.jobs.keys().next()) {
        (0, Some(&id)) => new::Command::Cancel { id },
        (1, _) => new::Command::Take { seconds: 5 },
        _ => new::Command::Add { text, delay },
    }
}

#[test]
fn the_upgrade_stops_no_host() {
    let old = (old::Queue::default, command);
    let totals = simulate_upgrade(0..10, old, (new::Queue::default, new_command));
    assert!(totals.programs_changed > 0);
}
