//! A local snapshot: the name of a checkpoint, which exists only on one machine, and only as long
//! as its reader.

use std::io::{self, Cursor, Read};
use std::sync::Arc;

use super::injector::FaultInjector;

/// No other snapshot begins with these bytes.
const TAG: [u8; 8] = [255; 8];

pub(super) struct Checkpoint {
    name: Cursor<Vec<u8>>,
    _content: Arc<[u8]>,
}

impl Checkpoint {
    pub(super) fn new(content: Vec<u8>, machine: &FaultInjector) -> Self {
        let (content, mut all) = (Arc::from(content), machine.checkpoints());
        let number = (machine.machine as u64) << 32 | all.len() as u64;
        all.insert(number, Arc::downgrade(&content));
        Self {
            name: Cursor::new([TAG, number.to_le_bytes()].concat()),
            _content: content,
        }
    }

    /// Returns `None` unless a snapshot with these first 16 bytes is a local one. Otherwise returns
    /// its content, if the machine has it.
    pub(super) fn find(head: &[u8], machine: &FaultInjector) -> Option<Option<Arc<[u8]>>> {
        let number = u64::from_le_bytes(head.strip_prefix(&TAG)?.try_into().ok()?);
        Some(
            machine
                .checkpoints()
                .get(&number)
                .and_then(|it| it.upgrade()),
        )
    }
}

impl Read for Checkpoint {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.name.read(buffer)
    }
}
