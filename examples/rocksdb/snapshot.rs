//! The two sorts of snapshots, as MessagePack: all records for another host, or the number of a checkpoint for a split.

use std::fs;
use std::io::{self, Cursor, Read};
use std::path::{Path, PathBuf};

use almadia_host::Bytes;
use rocksdb::{DB, Direction, IngestExternalFileOptions, IteratorMode, Options, SstFileWriter};
use serde::{Deserialize, Serialize};

use crate::range::attempt;

const PAGE_BYTES: usize = 1 << 20;

#[derive(Serialize, Deserialize)]
pub enum Header {
    /// Pairs of a key and a value follow, and then `None`.
    Records,
    Checkpoint(u64),
}

impl Header {
    pub fn encode(&self) -> Vec<u8> {
        rmp_serde::to_vec(self).expect("it has only a number")
    }
}

/// An empty reader that keeps a checkpoint until it is dropped.
pub struct Checkpoint(PathBuf);

impl Checkpoint {
    pub fn create(db: &DB, path: PathBuf) -> io::Result<Self> {
        attempt(|| Ok(rocksdb::checkpoint::Checkpoint::new(db)?.create_checkpoint(&path)?))?;
        Ok(Self(path))
    }
}

impl Read for Checkpoint {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        Ok(0)
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        // The new range of a split has taken the folder away.
        drop(fs::remove_dir_all(&self.0));
    }
}

/// Reads the records of a checkpoint. Unlike its files, they are the same on all replicas, and lack the half that a split has dropped.
pub struct Records {
    db: DB,
    _checkpoint: Checkpoint,
    page: Cursor<Vec<u8>>,
    next_key: Option<Box<[u8]>>,
}

impl Records {
    pub fn open(checkpoint: Checkpoint, options: &Options, first_key: &[u8]) -> io::Result<Self> {
        let db = DB::open_for_read_only(options, &checkpoint.0, false).map_err(io::Error::other)?;
        Ok(Self {
            db,
            _checkpoint: checkpoint,
            page: Cursor::default(),
            next_key: Some(first_key.into()),
        })
    }

    fn page_from(&mut self, first_key: &[u8]) -> io::Result<Vec<u8>> {
        attempt(|| {
            let mut page = Vec::new();
            for record in self
                .db
                .iterator(IteratorMode::From(first_key, Direction::Forward))
            {
                let (key, value) = record?;
                if page.len() >= PAGE_BYTES {
                    self.next_key = Some(key);
                    return Ok(page);
                }
                rmp_serde::encode::write(&mut page, &(Bytes::from(key), Bytes::from(value)))?;
            }
            rmp_serde::encode::write(&mut page, &None::<()>)?;
            Ok(page)
        })
    }
}

impl Read for Records {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let is_used_up = self.page.position() == self.page.get_ref().len() as u64;
        if let Some(key) = self.next_key.take_if(|_| is_used_up) {
            self.page = Cursor::new(self.page_from(&key)?);
        }
        self.page.read(buffer)
    }
}

/// Creates a database from [`Records`]. It writes them only once, into a finished table.
pub fn ingest(from: &mut dyn Read, path: &Path, options: &Options) -> io::Result<DB> {
    attempt(|| {
        let (db, table) = (DB::open(options, path)?, path.join("received"));
        let (mut writer, mut is_empty) = (SstFileWriter::create(options), true);
        writer.open(&table)?;
        while let Some((key, value)) =
            rmp_serde::from_read::<_, Option<(Bytes, Bytes)>>(&mut *from)?
        {
            writer.put(key, value)?;
            is_empty = false;
        }
        // Only the end shows whether the snapshot is damaged.
        io::copy(from, &mut io::sink())?;
        if !is_empty {
            writer.finish()?;
            let mut moving = IngestExternalFileOptions::default();
            moving.set_move_files(true);
            db.ingest_external_file_opts(&moving, vec![table])?;
        }
        Ok(db)
    })
}
