//! The records of format 1. Keys and clients have the same ones as now, but regions have others.

use std::io;

use serde::Deserialize;

use super::changing::{LastWrite, age_key, session_key};
use super::{REGION, State, data_key, decode, encode, key_of, records_of};
use crate::region::{Region, RegionId};

/// The first byte of the keys that map a region to its description in format 1.
const REGION_1: u8 = b'r';

/// A record in the file of a snapshot.
#[derive(Deserialize)]
enum Record {
    Data { key: Vec<u8>, value: Vec<u8> },
    Session { client: String, last: Vec<u8> },
}

impl State {
    /// Returns the encoded descriptions of format 1.
    pub(crate) fn old_regions(&self) -> io::Result<Vec<(RegionId, Vec<u8>)>> {
        records_of(&self.kv.read(), REGION_1)
    }

    /// Gives a region a description of the current format.
    pub(crate) fn describe(&self, id: RegionId, region: &Region) {
        let mut layers = self.kv.write();
        layers.set(key_of(REGION, id), Some(encode(region)));
        layers.commit();
    }

    /// Adds a record from a snapshot of a region.
    pub(crate) fn add_old_record(&self, id: RegionId, record: &[u8]) -> io::Result<()> {
        self.kv.make_room()?;
        let mut layers = self.kv.write();
        match decode(record)? {
            Record::Data { key, value } => layers.set(data_key(&key), Some(value)),
            Record::Session { client, last } => {
                let age = decode::<LastWrite>(&last)?.age;
                layers.set(session_key(id, &client), Some(last));
                layers.set(age_key(id, age), Some(client.into_bytes()));
            }
        }
        layers.commit();
        Ok(())
    }
}
