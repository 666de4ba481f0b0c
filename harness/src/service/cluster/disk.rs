//! Implements the file interface of `almadia-host` for the simulated disk.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use almadia_host::log::{File, Files};

use crate::service::code::FaultInjector;
use crate::service::totals::fingerprint;
use crate::storage::{SimDisk, SimFile};

impl Files for SimDisk {
    type File = SimFile;

    fn names(&self) -> io::Result<Vec<String>> {
        let names = Self::names(self)?;
        let name = |path: &Path| path.to_string_lossy().into_owned();
        Ok(names.iter().map(|path| name(path)).collect())
    }

    fn open(&self, name: &str) -> io::Result<SimFile> {
        Self::open(self, name)
    }

    fn create(&self, name: &str) -> io::Result<SimFile> {
        Self::create(self, name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        Self::rename(self, from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Self::remove(self, name)
    }

    fn sync_names(&self) -> io::Result<()> {
        self.sync_directory()
    }
}

impl File for SimFile {
    fn size_bytes(&self) -> io::Result<u64> {
        Self::size_bytes(self)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        match Self::read_at(self, offset, buffer)? == buffer.len() {
            true => Ok(()),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        Self::write_at(self, offset, bytes)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.resize(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        Self::sync(self)
    }
}

/// A disk or a file whose reads fail when the world wants them to.
#[derive(Clone, Debug)]
pub(crate) struct Unreliable<T>(pub(crate) T, pub(crate) Arc<FaultInjector>);

impl Files for Unreliable<SimDisk> {
    type File = Unreliable<SimFile>;

    fn names(&self) -> io::Result<Vec<String>> {
        Files::names(&self.0)
    }

    fn open(&self, name: &str) -> io::Result<Self::File> {
        let mut injector = Arc::clone(&self.1);
        if self.1.bad_files().contains(name) {
            injector = Arc::default();
            injector.reads.store(true, Relaxed);
        }
        Ok(Unreliable(self.0.open(name)?, injector))
    }

    fn create(&self, name: &str) -> io::Result<Self::File> {
        Ok(Unreliable(self.0.create(name)?, Arc::clone(&self.1)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)?;
        self.1.bad_files().remove(to);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_names(&self) -> io::Result<()> {
        self.0.sync_directory()
    }

    fn space_bytes(&self) -> Option<(u64, u64)> {
        Some((
            if self.1.is_nearly_full.load(Relaxed) {
                5
            } else {
                50 << 30
            },
            100 << 30,
        ))
    }
}

impl File for Unreliable<SimFile> {
    fn size_bytes(&self) -> io::Result<u64> {
        self.0.size_bytes()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.1.read_bytes.fetch_add(buffer.len() as u64, Relaxed);
        match self.1.reads.load(Relaxed) {
            true => Err(io::Error::other("the simulated disk cannot be read")),
            false => File::read_at(&self.0, buffer, offset),
        }
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.1.speed.write(bytes);
        self.1.fingerprint.fetch_add(fingerprint(bytes), Relaxed);
        self.0.write_at(offset, bytes)
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        self.0.resize(bytes)
    }

    fn sync(&self) -> io::Result<()> {
        self.1.speed.sync();
        self.0.sync()
    }
}
