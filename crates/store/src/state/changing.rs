//! The effects of commands on the state.
//!
//! Owns the meaning of each command, and the rule that a write with a sequence number is applied
//! only once.

mod placed;

use std::io;

use super::placed::Ledger;
use super::{
    LEDGER, NODE, PARENT, REGION, REPLICAS, SESSION, SESSION_BY_AGE, YOUNG, bounds_of, data_key,
    decode, encode, key_of,
};
use crate::command::{Command, Message, Outcome, Session, Write};
use crate::kv::Layers;
use crate::region::{KeyRange, Region, RegionId};

/// The maximum number of clients that a region remembers. If there are more, the region forgets the
/// client that has not written for the longest time.
const MAX_SESSIONS: u64 = 16_384;

/// If a compare-and-swap finds a stored value that is longer than this, its outcome does not
/// contain the value. All nodes keep the outcomes of recent writes in memory. The unit is bytes.
const MAX_CURRENT: usize = 4 << 10;

/// The last write of a client, and its result.
#[derive(serde::Serialize, serde::Deserialize)]
pub(super) struct LastWrite {
    sequence: u64,
    outcome: Outcome,
    /// The position of this write among all writes with a sequence number that the region has
    /// applied. The first write has the position 0, so the oldest write has the lowest `age`.
    pub(super) age: u64,
}

pub(super) fn session_key(id: RegionId, client: &str) -> Vec<u8> {
    [&key_of(SESSION, id), client.as_bytes()].concat()
}

pub(super) fn age_key(id: RegionId, age: u64) -> Vec<u8> {
    [&key_of(SESSION_BY_AGE, id)[..], &age.to_be_bytes()].concat()
}

/// A region while commands are applied to it. The changes take effect with [`Layers::commit`].
pub(super) struct Changing<'a> {
    layers: &'a mut Layers,
    id: RegionId,
    region: Region,
    /// The encoded description of the region, as it was at the beginning.
    before: Option<Vec<u8>>,
    /// Whether the region is placed, and still waits for its keys.
    is_unopened: bool,
    /// Only a placed region has a ledger.
    ledger: Option<Ledger>,
    pub(super) notices: Vec<Message>,
    has_split: bool,
    oldest: u64,
}

impl<'a> Changing<'a> {
    /// Begins to apply commands to a region. `oldest` is the value that the last call of
    /// [`end`](Self::end) has returned, or 0. With 0, the result is the same, but it can take
    /// longer to forget a client.
    ///
    /// When a region remembers too many clients, it forgets the one whose last write has the lowest
    /// `LastWrite::age`. The search for this write begins at the age `oldest`, which skips the
    /// removed records of older writes. So `oldest` must not be higher than the age of any
    /// remembered write.
    pub(super) fn begin(layers: &'a mut Layers, id: RegionId, oldest: u64) -> io::Result<Self> {
        let before = layers.get(&key_of(REGION, id))?;
        let region = before.as_deref().map(decode).transpose()?;
        Ok(Self {
            layers,
            id,
            region: region.unwrap_or_default(),
            before,
            is_unopened: false,
            ledger: None,
            notices: Vec::new(),
            has_split: false,
            oldest,
        })
    }

    /// Stores the changed description of the region. Returns whether the region was split. Also
    /// returns the value that the next call of [`begin`](Self::begin) needs as its argument
    /// `oldest`.
    pub(super) fn end(self) -> (bool, u64) {
        let region = Some(encode(&self.region));
        if let Some(ledger) = &self.ledger {
            self.layers
                .set(key_of(LEDGER, self.id), Some(encode(ledger)));
        }
        if region != self.before && !self.is_unopened {
            self.layers.set(key_of(REGION, self.id), region);
        }
        (self.has_split, self.oldest)
    }

    /// Applies a command to the region, and returns its outcome.
    pub(super) fn apply(&mut self, command: &[u8]) -> io::Result<Outcome> {
        match Command::decode(command) {
            Some(Command::Placed(command)) => self.apply_placed(command),
            Some(_) if self.is_unopened => Ok(Outcome::OutsideOfRegion),
            // The new part would get no group.
            Some(Command::Split { .. }) if self.ledger.is_some() => Ok(Outcome::ImpossibleChange),
            Some(Command::Write { session, writes }) => self.write_once(session.as_ref(), writes),
            Some(Command::Split { at, new }) => self.split(at, new),
            Some(Command::Announce { node, client }) => {
                let key = key_of(NODE, RegionId(node));
                self.layers.set(key, Some(client.into_bytes()));
                Ok(Outcome::Done)
            }
            Some(Command::Hold(backup)) => match self.region.held_by.replace(backup) {
                Some(other) if other != backup => {
                    self.region.held_by = Some(other);
                    Ok(Outcome::Held)
                }
                Some(_) | None => Ok(Outcome::Done),
            },
            Some(Command::Release(backup)) => {
                self.region.held_by.take_if(|held| *held == backup);
                Ok(Outcome::Done)
            }
            Some(Command::Compare(_)) => Ok(Outcome::Done),
            Some(Command::Tell(message)) => {
                self.notices.push(message);
                Ok(Outcome::Done)
            }
            Some(Command::Place(replicas)) => {
                self.layers.set(vec![REPLICAS], Some(encode(&replicas)));
                Ok(Outcome::Done)
            }
            Some(Command::Vacate) => {
                (self.region.range, self.has_split) = (KeyRange::EMPTY, true);
                Ok(Outcome::Done)
            }
            None => Ok(Outcome::Unintelligible),
        }
    }

    fn write_once(&mut self, session: Option<&Session>, writes: Vec<Write>) -> io::Result<Outcome> {
        let last = match session {
            Some(session) => self.layers.get(&session_key(self.id, &session.client))?,
            None => None,
        };
        let last = last.map(|last| decode::<LastWrite>(&last)).transpose()?;
        // This comes first, because the write may have been applied before a split.
        if let Some((last, session)) = last.as_ref().zip(session)
            && last.sequence == session.sequence
        {
            return Ok(last.outcome.clone());
        }
        let range = &self.region.range;
        if !writes.iter().all(|write| range.contains(write.key())) {
            return Ok(Outcome::OutsideOfRegion);
        }
        if self.region.held_by.is_some() {
            return Ok(Outcome::Held);
        }
        let Some(session) = session else {
            return self.write_all(writes);
        };
        match &last {
            Some(last) if last.sequence > session.sequence => {
                let last = last.sequence;
                return Ok(Outcome::OldSequence { last });
            }
            // The client may have written in another region, or in this one so long ago that the
            // region has forgotten it.
            None if session.sequence != 1 && self.region.has_forgotten => {
                return Ok(Outcome::UnknownClient);
            }
            Some(_) | None => {}
        }
        let outcome = self.write_all(writes)?;
        self.remember(session, last.as_ref(), outcome.clone())?;
        Ok(outcome)
    }

    /// Stores the last write of a client. If the region remembers too many clients, it forgets the
    /// one with the oldest write.
    fn remember(
        &mut self,
        session: &Session,
        last: Option<&LastWrite>,
        outcome: Outcome,
    ) -> io::Result<()> {
        let new = LastWrite {
            sequence: session.sequence,
            outcome,
            age: self.region.numbered_writes,
        };
        self.region.numbered_writes += 1;
        let client = &session.client;
        let key = session_key(self.id, client);
        self.set(key, Some(encode(&new)))?;
        let key = age_key(self.id, new.age);
        self.set(key, Some(client.clone().into_bytes()))?;
        if let Some(last) = last {
            self.set(age_key(self.id, last.age), None)?;
            return Ok(());
        }
        if self.region.sessions < MAX_SESSIONS {
            self.region.sessions += 1;
            return Ok(());
        }
        let mut oldest = None;
        let from = age_key(self.id, self.oldest);
        let (_, to) = bounds_of(SESSION_BY_AGE, self.id);
        self.layers.scan(&from, &to, |key, client| {
            let client = String::from_utf8_lossy(client);
            self.oldest = key.last_chunk().map_or(0, |age| u64::from_be_bytes(*age));
            oldest = Some((key.to_vec(), session_key(self.id, &client)));
            Ok(false)
        })?;
        if let Some((by_age, by_name)) = oldest {
            self.region.has_forgotten = true;
            self.set(by_age, None)?;
            self.set(by_name, None)?;
        }
        Ok(())
    }

    /// Carries out all writes in order, or none of them.
    fn write_all(&mut self, writes: Vec<Write>) -> io::Result<Outcome> {
        let (before, ledger) = (self.layers.changed().len(), self.ledger.clone());
        for write in writes {
            let (key, expected, value) = match write {
                Write::Put { key, value } => (key, None, Some(value)),
                Write::Delete { key } => (key, None, None),
                Write::Cas {
                    key,
                    expected,
                    value,
                } => (key, Some(expected), value),
            };
            let stored = data_key(&key);
            if let Some(expected) = expected {
                let current = self.layers.get(&stored)?;
                if current != expected {
                    let is_new = self.layers.changed().skip(before).any(|it| *it == stored);
                    self.layers.roll_back(before);
                    self.ledger = ledger;
                    let size = current.as_ref().map_or(0, Vec::len);
                    return Ok(match !is_new && size > MAX_CURRENT {
                        true => Outcome::UnequalLarge { key },
                        false => Outcome::Unequal { key, current },
                    });
                }
            }
            self.set(stored, value)?;
        }
        Ok(Outcome::Done)
    }

    /// Splits the region at the key `at`. Both parts remember the clients of the region, so that
    /// they can still recognize repeated writes.
    fn split(&mut self, at: Vec<u8>, new: RegionId) -> io::Result<Outcome> {
        let mut part = self.region.clone();
        part.range.start.clone_from(&at);
        part.version += 1;
        let outcome = self.cede(at);
        if outcome != Outcome::Done {
            return Ok(outcome);
        }
        let mut sessions = Vec::new();
        for kind in [SESSION, SESSION_BY_AGE] {
            let (from, to) = bounds_of(kind, self.id);
            self.layers.scan(&from, &to, |key, value| {
                let key = [&key_of(kind, new), &key[from.len()..]].concat();
                sessions.push((key, value.to_vec()));
                Ok(true)
            })?;
        }
        for (key, value) in sessions {
            self.layers.set(key, Some(value));
        }
        self.layers.set(key_of(REGION, new), Some(encode(&part)));
        for kind in [PARENT, YOUNG] {
            self.layers.set(key_of(kind, new), Some(encode(&self.id)));
        }
        Ok(Outcome::Done)
    }

    /// Gives up the key `at` and all later ones.
    fn cede(&mut self, at: Vec<u8>) -> Outcome {
        if !self.region.range.contains(&at) || at == self.region.range.start {
            return Outcome::OutsideOfRegion;
        }
        if self.region.held_by.is_some() {
            return Outcome::Held;
        }
        self.region.range.end = Some(at);
        self.region.version += 1;
        self.has_split = true;
        Outcome::Done
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::State;

    #[test]
    fn a_region_forgets_the_clients_that_are_silent_for_longest() {
        let directory = tempfile::tempdir().unwrap();
        let state = State::open(&directory.path().join("kv")).unwrap();
        let mut oldest = 0;
        let mut write = |client: u64, sequence| {
            let session = Session {
                client: client.to_string(),
                sequence,
            };
            let command = Command::Write {
                session: Some(session),
                writes: vec![Write::Delete { key: vec![1] }],
            };
            let mut layers = state.kv.write();
            let mut changing = Changing::begin(&mut layers, RegionId::FIRST, oldest).unwrap();
            let outcome = changing.apply(&command.encode()).unwrap();
            oldest = changing.end().1;
            layers.commit();
            outcome
        };
        for client in 0..MAX_SESSIONS {
            assert_eq!(write(client, 1), Outcome::Done);
        }
        // Now the oldest ones are 1 and 2.
        assert_eq!(write(0, 2), Outcome::Done);
        assert_eq!(write(MAX_SESSIONS, 1), Outcome::Done);
        assert_eq!(write(MAX_SESSIONS + 1, 1), Outcome::Done);
        for (client, outcome) in [
            (1, Outcome::UnknownClient),
            (2, Outcome::UnknownClient),
            (3, Outcome::Done),
            (0, Outcome::Done),
        ] {
            assert_eq!(write(client, 3), outcome, "client {client}");
        }
    }
}
