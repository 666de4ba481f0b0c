//! The operator turns balancing on and off.

use super::Operator;
use super::placed::{ask, on_success};
use crate::service::cluster::Console;
use crate::service::record::Attempt;
use crate::service::units::name;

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
