//! The operator turns balancing on and off, and counts the moves for it.

use almadia_host::{MoveReason, PlacementReport};

use super::Operator;
use super::placed::{ask, on_success};
use crate::service::checks::Attempt;
use crate::service::cluster::{Console, name};

pub(super) fn count_moves(console: &mut Console<'_, '_>, report: &PlacementReport) {
    let totals = console.totals();
    for moving in report.groups.iter().filter_map(|it| it.moving.as_ref()) {
        totals.size_moves += u64::from(moving.reason == MoveReason::Size);
        totals.load_moves += u64::from(moving.reason == MoveReason::Load);
        totals.space_moves += u64::from(moving.reason == MoveReason::Space);
    }
}

impl Operator {
    /// The choice stays when the faults end, so a cluster also has to heal without balancing.
    pub(crate) fn switch_balancing(&mut self, console: &mut Console<'_, '_>) {
        let may_call = self.placed.is_enabled && self.procedure().is_none();
        let Some(at) = self.any_member(console).filter(|_| may_call) else {
            return;
        };
        let is_on = self.dice.chance(650);
        console.note(format_args!("{} asks for balancing: {is_on}", name(at)));
        ask(console, at, ("balancing", 0), |it| async move {
            let result = it.set_balancing(is_on).await;
            on_success(
                Attempt::new("balancing", at, ""),
                result,
                |_, console, ()| console.totals().balancing_switches += 1,
            )
        });
    }
}
