//! A state machine that keeps everything that it is given.

use std::io::{self, Read};

use crate::{Command, StateMachine};

/// Stands between the commands of a snapshot. No command contains it, or is empty.
const SEPARATOR: u8 = b' ';

/// Keeps all commands in order. Returns the position of each.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct List(pub(crate) Vec<Vec<u8>>);

impl StateMachine for List {
    type Output = u64;

    fn apply(&mut self, command: &Command<'_>) -> u64 {
        self.0.push(command.data.to_vec());
        self.0.len() as u64
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::Cursor::new(self.0.join(&SEPARATOR))))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let commands = bytes.split(|byte| *byte == SEPARATOR);
        let commands = commands.filter(|command| !command.is_empty());
        self.0 = commands.map(<[u8]>::to_vec).collect();
        Ok(())
    }
}
