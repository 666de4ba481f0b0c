//! The families of scripts. The scripts of a family use the same commands.
//!
//! Owns the list of families, and decides which part of an output must equal the expected output.
//! Must not depend on where the scripts come from.

use super::interaction::compare::{state_in, without_log};
use super::{
    Commands, ConfChangeCommands, Directive, InteractionCommands, Outcome, ParseError,
    QuorumCommands, ScenarioCommands, parse, run,
};

/// A family of scripts, which all use the same commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// The scripts of etcd/raft about majorities and votes. See [`QuorumCommands`].
    Quorum,
    /// The scripts of etcd/raft about membership changes. See [`ConfChangeCommands`].
    ConfChange,
    /// The scripts of etcd/raft about several communicating nodes. See [`InteractionCommands`].
    Interaction,
    /// The scripts of this project, which control a simulated cluster. See [`ScenarioCommands`].
    Scenario,
}

/// The part of an output that must equal the expected output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strength {
    /// For [`Family::Interaction`]: only errors, and the state of logs, roles and progress. For all
    /// other families: the whole output.
    State,
    /// The whole output, except the log lines of etcd/raft.
    Transcript,
}

impl Family {
    /// Returns the family of a script. The first command that belongs to only one family determines
    /// the result. If there is no such command, the result is [`Family::Interaction`].
    #[must_use]
    pub fn of(directives: &[Directive]) -> Self {
        let own = |directive: &Directive| match directive.command.as_str() {
            "committed" | "vote" => Some(Self::Quorum),
            "cluster" => Some(Self::Scenario),
            "simple" | "enter-joint" | "leave-joint" => Some(Self::ConfChange),
            _ => None,
        };
        let told = directives.iter().find_map(own);
        told.unwrap_or(Self::Interaction)
    }

    /// Runs a script. Returns its family, and the result of each directive.
    ///
    /// # Errors
    ///
    /// Returns an error if the text is not a valid script.
    pub fn run(text: &str) -> Result<(Self, Vec<Outcome>), ParseError> {
        fn fresh<C: Commands + Default>(text: &str) -> Result<Vec<Outcome>, ParseError> {
            run(text, &mut C::default())
        }
        let family = Self::of(&parse(text)?);
        let outcomes = match family {
            Self::Quorum => fresh::<QuorumCommands>(text),
            Self::ConfChange => fresh::<ConfChangeCommands>(text),
            Self::Interaction => fresh::<InteractionCommands>(text),
            Self::Scenario => fresh::<ScenarioCommands>(text),
        };
        Ok((family, outcomes?))
    }

    /// Returns whether the actual output equals the expected output. `strength` selects the part of
    /// the output that is compared.
    #[must_use]
    pub fn agrees(self, outcome: &Outcome, strength: Strength) -> bool {
        let Ok(actual) = &outcome.actual else {
            return false;
        };
        let part = |text: &str| match (self, strength) {
            (Self::Quorum | Self::ConfChange | Self::Scenario, _) => text.to_owned(),
            (Self::Interaction, Strength::State) => state_in(&outcome.command, text),
            (Self::Interaction, Strength::Transcript) => without_log(text),
        };
        part(actual) == part(&outcome.expected)
    }
}
