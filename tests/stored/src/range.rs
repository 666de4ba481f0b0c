//! The state machine on the disk of three programs.

use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::path::PathBuf;

use almadia_host::{Bytes, Command, DiskStateMachine};

/// Only `flush` writes the file, so a start has to apply the rest of the log.
pub(crate) struct Range {
    path: PathBuf,
    pub(crate) values: BTreeMap<u64, u64>,
    position: Option<Vec<u8>>,
}

impl Range {
    pub(crate) fn open(path: PathBuf) -> io::Result<Self> {
        let (values, position) = if path.exists() {
            serde_json::from_slice(&std::fs::read(&path)?)?
        } else {
            Default::default()
        };
        Ok(Self {
            path,
            values,
            position,
        })
    }
}

impl DiskStateMachine for Range {
    type Output = ();

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<()>) -> Bytes,
    ) -> io::Result<()> {
        for command in commands {
            match serde_json::from_slice(command.data)? {
                ("put", key, value) => drop(self.values.insert(key, value)),
                ("add", key, amount) => *self.values.entry(key).or_default() += amount,
                (_, first, end) => self.values.retain(|key, _| (first..end).contains(key)),
            }
        }
        self.position = Some(finish(vec![(); commands.len()]).to_vec());
        Ok(())
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        Ok(self.position.clone().map(Bytes::from))
    }

    fn flush(&self) -> io::Result<()> {
        std::fs::write(
            self.path.with_extension("new"),
            serde_json::to_vec(&(&self.values, &self.position))?,
        )?;
        std::fs::rename(self.path.with_extension("new"), &self.path)
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(Cursor::new(serde_json::to_vec(&self.values)?)))
    }

    fn streams_snapshots(&self) -> bool {
        true
    }

    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        (self.values, self.position) = (serde_json::from_reader(from)?, Some(position.to_vec()));
        self.flush()
    }
}
