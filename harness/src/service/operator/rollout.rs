//! The upgrade of the software, one host at a time, and the way back.

use almadia_host::State;

use crate::Dice;
use crate::service::cluster::Console;
use crate::service::code::Upgrade;
use crate::service::plan::Plan;
use crate::service::task::Task;
use crate::service::units::FIRST;

/// Which software a host gets at its next start.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Rollout {
    /// The host on this machine keeps the old software. So the manual allows the others to go back,
    /// and they do so if the flag is true.
    Trial(usize, bool),
    /// All hosts go back.
    Back(usize),
    /// Hosts get the new software when they restart for other reasons. They often miss a new
    /// release of the library.
    Gradual,
    /// All hosts get the new software.
    Forward,
    /// A scenario installs the software.
    Manual,
}

impl Rollout {
    pub(super) fn draw(dice: &mut Dice, plan: &Plan) -> Self {
        let (config, may_go_back) = (&plan.config, plan.tasks.contains(&Task::Rollback));
        let has_trial = config.upgrade != Upgrade::None || may_go_back && dice.chance(500);
        match config.has_old_software() && has_trial && !plan.tasks.is_empty() {
            true => Self::Trial(dice.position(config.listed), may_go_back),
            false => Self::Gradual,
        }
    }

    /// Returns whether this machine has to stay a member.
    pub(crate) fn needs(self, at: usize) -> bool {
        matches!(self, Self::Trial(it, _) | Self::Back(it) if it == at)
    }

    pub(crate) const fn is_undecided(self) -> bool {
        matches!(self, Self::Trial(..) | Self::Back(_))
    }

    /// Returns the software that all hosts are to get.
    pub(crate) const fn goal(self) -> Option<bool> {
        match self {
            Self::Back(_) => Some(false),
            Self::Forward => Some(true),
            Self::Trial(..) | Self::Gradual | Self::Manual => None,
        }
    }

    /// Installs the software for the next start of a host.
    pub(super) fn install(self, console: &mut Console<'_, '_>, dice: &mut Dice, at: usize) {
        console.set_holding(at, self.needs(at));
        // A spare machine can still join with the old release.
        console.set_compatible(
            at,
            self == Self::Gradual && console.settings().has_old_release,
        );
        let was_new = console.has_new_software(at);
        let is_new = match self {
            _ if console.now() == 0 => return,
            Self::Trial(old_host, may_go_back) => {
                at != old_host && (was_new && !may_go_back || dice.chance(700))
            }
            Self::Back(_) => false,
            Self::Gradual => {
                was_new || console.settings().upgrade != Upgrade::None || dice.chance(600)
            }
            Self::Forward => true,
            Self::Manual => was_new,
        };
        console.install(at, is_new);
    }

    pub(super) fn reinstall(self, console: &mut Console<'_, '_>, at: usize) {
        if matches!(self, Self::Trial(..)) {
            console.shut_down(at);
        }
    }

    /// Restarts the next host that has the wrong software. The manual says to wait until the others
    /// work, and the operator often does.
    pub(super) fn proceed(self, console: &mut Console<'_, '_>, dice: &mut Dice) {
        let used: Vec<usize> = console
            .machines()
            .filter(|&at| console.starts_at(at).is_some())
            .collect();
        let is_wrong = |&at: &usize| {
            self.goal()
                .is_some_and(|it| it != console.has_new_software(at))
        };
        let Some(next) = used
            .iter()
            .copied()
            .filter(is_wrong)
            .find(|&at| console.application(at).is_some_and(|it| !it.is_leaving))
        else {
            return;
        };
        let works = |&at: &usize| {
            let status = console.handle(at, FIRST).map(|it| it.status());
            console.application(at).is_some_and(|it| !it.is_leaving)
                && status.is_some_and(|it| it.state == State::Running && it.leader.is_some())
        };
        if used.iter().filter(|&&it| it != next).all(works) || dice.chance(200) {
            console.shut_down(next);
        }
    }
}
