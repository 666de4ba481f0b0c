//! State machines that do almost nothing, so that a write costs only the work of the host.

use std::io::{self, Read};

use almadia_host::{Bytes, Command, Context, Placeable, Service, StateMachine};
use serde::{Deserialize, Serialize};

use crate::COMMAND;

/// The state of a plain group: its last command.
#[derive(Debug)]
pub struct LastValue([u8; COMMAND.len()]);

impl Default for LastValue {
    fn default() -> Self {
        Self([0; COMMAND.len()])
    }
}

impl StateMachine for LastValue {
    type Output = ();

    fn apply(&mut self, command: &Command<'_>) {
        self.0.copy_from_slice(command.data);
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::Cursor::new(self.0)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        from.read_exact(&mut self.0)
    }
}

/// The state of a placed service: the number of its commands.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Tenant(u64);

impl Service for Tenant {
    type Command = Bytes;
    type Reply = u64;

    fn apply(&mut self, _: Bytes, _: &Context) -> u64 {
        self.0 += 1;
        self.0
    }
}

impl Placeable for Tenant {
    type Question = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.0
    }
}
