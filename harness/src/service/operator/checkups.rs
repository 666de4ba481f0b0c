//! The questions of the operator about a whole host.

use super::Operator;
use crate::service::checks::Record;
use crate::service::cluster::{Console, FIRST, Signal, name};

impl Operator {
    /// Only the scenarios know the right answers. In a random run, each call has to end, and no states may differ.
    pub(super) fn check_up(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let Some(host) = console.handle(at, FIRST).cloned() else {
            return;
        };
        let (choice, member) = (
            self.dice.below(4),
            self.dice.position(console.machines().end),
        );
        console.call(at, ("check up", 0), async move {
            match choice {
                0 => drop(host.can_stop(vec![name(member)]).await),
                1 => drop(host.ready_all().await),
                2 => drop(host.can_serve().await),
                _ => {
                    let all = host
                        .verify_all()
                        .await
                        .into_iter()
                        .flat_map(|it| it.compared);
                    if let Some(it) = all.max_by_key(|it| it.result.different.len()) {
                        return Signal::Record(Record::VerifiedAll(it.group, it.result));
                    }
                }
            }
            Signal::Nothing
        });
    }
}
