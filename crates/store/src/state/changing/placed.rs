//! The effects of the commands that only placed regions apply.

use std::io;

use super::Changing;
use crate::command::{Outcome, PlacedCommand};
use crate::kv::Key;
use crate::region::{KeyRange, Region, RegionId};
use crate::state::placed::{Ledger, before_key, measure};
use crate::state::{DATA, INTENT, LEDGER, REGION, encode, key_of, read_pair, record};

impl Changing<'_> {
    pub(in crate::state) fn begin_placed(&mut self) -> io::Result<()> {
        self.ledger = record(self.layers, LEDGER, self.id)?;
        self.is_unopened = self.ledger.is_none();
        Ok(())
    }

    /// Changes a record of the data or of a client. A placed region counts its size, and keeps the
    /// old value for its backups.
    pub(super) fn set(&mut self, key: impl Into<Key>, value: Option<Vec<u8>>) -> io::Result<()> {
        let key = key.into();
        if let Some(ledger) = &mut self.ledger {
            let is_data = key[0] == DATA;
            let old = if is_data || !ledger.pins.is_empty() {
                self.layers.get(&key)?
            } else {
                None
            };
            let size = |value: &Option<Vec<u8>>| {
                value
                    .as_ref()
                    .filter(|_| is_data)
                    .map_or(0, |it| key.len() - 1 + it.len()) as u64
            };
            ledger.bytes = (ledger.bytes + size(&value)).saturating_sub(size(&old));
            ledger.changes += 1;
            for (backup, _) in &ledger.pins {
                let before = before_key(self.id, *backup, &key);
                if self.layers.get(&before)?.is_none() {
                    self.layers.set(before, Some(encode(&old)));
                }
            }
        }
        self.layers.set(key, value);
        Ok(())
    }

    pub(super) fn apply_placed(&mut self, command: PlacedCommand) -> io::Result<Outcome> {
        match (command, &mut self.ledger) {
            (_, None) if !self.is_unopened => return Ok(Outcome::ImpossibleChange),
            (PlacedCommand::Load(copy), None) => {
                let mut copy = &*copy;
                while let Some((key, value)) = read_pair(&mut copy)? {
                    self.layers.set(key, Some(value));
                }
            }
            (PlacedCommand::Open(region), None) => self.open(region, 0)?,
            (PlacedCommand::Inherit { parent, at }, None) => self.inherit(parent, at)?,
            (PlacedCommand::Intend { at, new }, Some(_)) => self
                .layers
                .set(key_of(INTENT, self.id), Some(encode(&(new, at)))),
            (PlacedCommand::Cede { at }, Some(_)) => {
                let outcome = self.cede(at);
                if let Some(ledger) = &mut self.ledger {
                    ledger.bytes = measure(self.layers, &self.region.range, u64::MAX)?.0;
                }
                return Ok(outcome);
            }
            (PlacedCommand::Pin(backup), Some(ledger)) if self.region.held_by == Some(backup) => {
                self.region.held_by = None;
                ledger.pins.push((backup, self.region.range.clone()));
            }
            (PlacedCommand::Unpin(backup), Some(ledger)) => {
                ledger.pins.retain(|it| it.0 != backup);
                self.unpin(backup)?;
            }
            _ => return Ok(Outcome::Held),
        }
        Ok(Outcome::Done)
    }

    fn open(&mut self, region: Region, changes: u64) -> io::Result<()> {
        let (bytes, _) = measure(self.layers, &region.range, u64::MAX)?;
        self.ledger = Some(Ledger {
            bytes,
            changes,
            pins: Vec::new(),
        });
        (self.region, self.is_unopened, self.has_split) = (region, false, true);
        Ok(())
    }

    /// Splits the copy of the parent, and keeps the new part. The parent has made the same decision
    /// with the same data.
    fn inherit(&mut self, parent: RegionId, at: Vec<u8>) -> io::Result<()> {
        let ledger: Option<Ledger> = record(self.layers, LEDGER, parent)?;
        if ledger.is_some() {
            Changing::begin(self.layers, parent, 0)?.split(at, self.id)?;
        }
        let without_keys = Region {
            range: KeyRange::EMPTY,
            ..Region::default()
        };
        let region = record(self.layers, REGION, self.id)?.unwrap_or(without_keys);
        self.open(region, ledger.map_or(0, |it| it.changes))
    }

    fn unpin(&mut self, backup: u64) -> io::Result<()> {
        self.region.held_by.take_if(|it| *it == backup);
        let ([from, to], mut keys) = (
            [0, u8::MAX].map(|kind| before_key(self.id, backup, &[kind])),
            Vec::new(),
        );
        self.layers.scan(&from, &to, |key, _| {
            keys.push(Key::from(key));
            Ok(true)
        })?;
        keys.into_iter().for_each(|key| self.layers.set(key, None));
        // The backup may have kept keys that were split off.
        self.has_split = true;
        Ok(())
    }
}
