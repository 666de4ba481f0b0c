//! Renamed fields and variants in the simulator, with its faults, moves and rollbacks.

use std::panic::catch_unwind;

use almadia_harness::Dice;
use almadia_harness::service::{simulate_placed_upgrade, simulate_upgrade};
use almadia_host::{Context, Placeable, Service};
use serde::{Deserialize, Serialize};

/// Defines a program whose commands, replies, questions and state contain one field and one variant
/// with these names. A command with them needs the version `$needs`.
macro_rules! program {
    ($module:ident: $version:literal, $needs:literal, $(#[$field_alias:meta])? $field:ident, $(#[$variant_alias:meta])? $variant:ident) => {
        mod $module {
            use super::{Context, Deserialize, Dice, Placeable, Serialize, Service};

            #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
            enum Role {
                $(#[$variant_alias])?
                $variant,
            }

            #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
            pub(super) struct User {
                $(#[$field_alias])?
                $field: Option<u64>,
                role: Option<Role>,
            }

            #[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
            pub(super) struct Directory {
                user: User,
                /// Contains every value of the field, under a name that stays.
                sum: u64,
                last: Option<u64>,
            }

            impl Service for Directory {
                /// Without a user, the command only returns the current one.
                type Command = Option<User>;
                type Reply = User;

                const VERSION: u32 = $version;

                fn apply(&mut self, command: Option<User>, _: &Context) -> User {
                    assert_eq!(self.user.$field, self.last, "the state has lost a value");
                    if let Some(user) = command {
                        self.sum += user.$field.expect("a command has lost a value");
                        (self.last, self.user) = (user.$field, user);
                    }
                    self.user.clone()
                }

                fn needs_version(command: &Option<User>) -> u32 {
                    command.as_ref().map_or(1, |_| $needs)
                }
            }

            impl Placeable for Directory {
                type Question = User;
                type Answer = bool;

                fn answer(&self, user: User) -> bool {
                    assert!(user.$field.is_some(), "a question has lost a value");
                    self.user == user
                }
            }

            pub(super) fn user(_: &Directory, dice: &mut Dice) -> User {
                User {
                    $field: Some(dice.below(100)),
                    role: Some(Role::$variant),
                }
            }

            pub(super) fn command(state: &Directory, dice: &mut Dice) -> Option<User> {
                dice.chance(500).then(|| user(state, dice))
            }
        }
    };
}

program!(old: 1, 1, mail, Admin);
program!(new: 2, 2, #[serde(alias = "mail")] email, #[serde(alias = "Admin")] Owner);
program!(careless: 2, 1, #[serde(alias = "mail")] email, Admin);

#[test]
fn renamed_values_outlive_an_upgrade() {
    let old = (old::Directory::default, old::command);
    let totals = simulate_upgrade(0..6, old, (new::Directory::default, new::command));
    assert!(totals.programs_changed > 6, "{totals}");
}

#[test]
fn renamed_values_outlive_the_upgrade_of_placed_groups() {
    let old = (old::Directory::default, old::command, old::user);
    let new = (new::Directory::default, new::command, new::user);
    let totals = simulate_placed_upgrade(10..14, old, new);
    assert!(totals.programs_changed > 4 && totals.reads > 0, "{totals}");
}

/// The old program must pause, instead of applying the command without its value.
#[test]
fn the_simulator_finds_a_renamed_command_that_is_not_declared() {
    let failure = catch_unwind(|| {
        let old = (old::Directory::default, old::command);
        simulate_upgrade(0..6, old, (careless::Directory::default, careless::command))
    });
    let message = failure.unwrap_err().downcast::<String>().unwrap();
    assert!(message.contains("`needs_version`"), "{message}");
}
