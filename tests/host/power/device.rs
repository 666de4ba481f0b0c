//! Disks with a volatile write cache, on which real file systems are mounted. Knows no hosts.
//!
//! Each disk is a file that this process serves with FUSE, and that a loop device presents. At a
//! loss of power, it keeps what was flushed, and a random part of the other sectors.
//!
//! Only other processes may use the mounted files. If this one waited for its own disk, it could
//! not be killed.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::{env, mem, thread};

use almadia_harness::Dice;
use almadia_processes::Process;

const SECTOR_BYTES: usize = 512;
/// XFS needs 300 MiB. Only written sectors take memory.
const DISK_BYTES: usize = 320 << 20;
const MAX_WRITE_BYTES: usize = 128 << 10;
/// The superblock of ext4 spans two sectors of the first page, and must not be torn.
const SUPERBLOCK_SECTORS: usize = 8;

// The operations and the errors of FUSE on Linux.
const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
const FLUSH: u32 = 25;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const DESTROY: u32 = 38;
const BATCH_FORGET: u32 = 42;
const EIO: i32 = 5;
const ENOSYS: i32 = 38;
/// The size of the header of a request, and also of the arguments of a write.
const HEADER_BYTES: usize = 40;

type Sectors = BTreeMap<usize, [u8; SECTOR_BYTES]>;

/// The contents of a disk, and its faults.
#[derive(Default)]
pub(super) struct Medium {
    durable: Sectors,
    cache: Sectors,
    /// The sectors of the cache that have reached the disk at the loss of power.
    survivors: Sectors,
    /// Without power, nothing becomes durable. The file system can still be unmounted.
    pub(super) is_off: bool,
    /// The power fails after this number of further writes and flushes.
    pub(super) countdown: Option<u64>,
    /// This number of further writes that contain these bytes fails.
    pub(super) errors: (u64, &'static [u8]),
    /// Flushes have no effect, and a loss of power loses the whole cache.
    pub(super) ignores_flushes: bool,
    /// The process that ends with the power.
    pub(super) process: Option<Process>,
    pub(super) lost_sectors: usize,
}

fn word(bytes: &[u8], at: usize) -> u32 {
    u32::from_ne_bytes(bytes[at..at + 4].try_into().unwrap())
}

/// Encodes the first fields of a structure. Its other fields are zero.
fn structure(words: &[u32], size: usize) -> Vec<u8> {
    let mut bytes = Vec::from_iter(words.iter().flat_map(|it| it.to_ne_bytes()));
    bytes.resize(size, 0);
    bytes
}

/// Returns the offset and the size in the arguments of a read or a write.
fn range(arguments: &[u8]) -> (usize, usize) {
    let offset = u64::from_ne_bytes(arguments[8..16].try_into().unwrap());
    (offset as usize, word(arguments, 16) as usize)
}

impl Medium {
    fn lose_power(&mut self, dice: &mut Dice) {
        (self.is_off, self.countdown) = (true, None);
        // The process must not see the answer to any later flush.
        drop(self.process.as_mut().map(|it| it.kill()));
        let permille = match self.ignores_flushes {
            true => 0,
            false => [0, 500, 500, 900, 1000][dice.position(5)],
        };
        let keeps_superblock = dice.chance(permille);
        self.survivors = self.cache.clone();
        self.survivors
            .retain(|&at, _| match at < SUPERBLOCK_SECTORS {
                true => keeps_superblock,
                false => dice.chance(permille),
            });
        self.lost_sectors += self.cache.len() - self.survivors.len();
    }

    fn read(&self, arguments: &[u8]) -> Vec<u8> {
        let (start, size) = range(arguments);
        let size = size.min(DISK_BYTES.saturating_sub(start));
        let sector = |at| {
            let stored = self.cache.get(&at).or_else(|| self.durable.get(&at));
            stored.copied().unwrap_or([0; SECTOR_BYTES])
        };
        let numbers = start / SECTOR_BYTES..(start + size).div_ceil(SECTOR_BYTES);
        Vec::from_iter(numbers.map(sector)).as_flattened()[start % SECTOR_BYTES..][..size].to_vec()
    }

    fn write(&mut self, arguments: &[u8]) -> Result<Vec<u8>, i32> {
        let ((start, size), data) = (range(arguments), &arguments[HEADER_BYTES..]);
        let (count, mark) = &mut self.errors;
        if *count > 0 && data.windows(mark.len()).any(|it| it == *mark) {
            *count -= 1;
            return Err(EIO);
        }
        assert_eq!(start % SECTOR_BYTES, 0);
        let sectors = data.chunks(SECTOR_BYTES);
        let sectors = sectors.map(|it| <[u8; SECTOR_BYTES]>::try_from(it).unwrap());
        self.cache.extend((start / SECTOR_BYTES..).zip(sectors));
        Ok(structure(&[size as u32], 8))
    }

    /// Answers a request for a file system that consists of a single file.
    fn answer(&mut self, operation: u32, arguments: &[u8]) -> Result<Vec<u8>, i32> {
        const BIG_WRITES: u32 = 1 << 5;
        const DIRECT_IO: u32 = 1;
        match operation {
            // The version 7.31 of the protocol, the flags, and the limit of a write.
            INIT => Ok(structure(
                &[7, 31, 0, BIG_WRITES, 0, MAX_WRITE_BYTES as u32],
                64,
            )),
            GETATTR => {
                // The inode and the size follow a timeout. The mode and the links follow the times.
                let numbers = [0, 0, 1, DISK_BYTES as u64].map(u64::to_ne_bytes);
                let rest = structure(&[0o100_600, 1, 0, 0, 0, 4096], 28);
                Ok([numbers.as_flattened(), &[0; 44], &rest].concat())
            }
            OPEN => Ok(structure(&[0, 0, DIRECT_IO], 16)),
            STATFS => Ok(vec![0; 80]),
            READ => Ok(self.read(arguments)),
            WRITE => self.write(arguments),
            FSYNC if !self.is_off && !self.ignores_flushes => {
                self.durable.extend(mem::take(&mut self.cache));
                Ok(Vec::new())
            }
            RELEASE | FSYNC | FLUSH | DESTROY => Ok(Vec::new()),
            _ => Err(ENOSYS),
        }
    }
}

/// The disks of several machines.
pub(super) struct Rack {
    media: Vec<Medium>,
    /// Whether all machines lose their power at the same moment.
    pub(super) is_shared: bool,
    dice: Dice,
}

/// A [`Rack`] that the test shares with the threads of its disks.
#[derive(Clone)]
pub(super) struct Power(Arc<Mutex<Rack>>);

impl Rack {
    /// Cuts the power of one machine, or of all if they share it.
    pub(super) fn cut(&mut self, machine: usize) {
        for (at, medium) in self.media.iter_mut().enumerate() {
            if (at == machine || self.is_shared) && !medium.is_off {
                medium.lose_power(&mut self.dice);
            }
        }
    }
}

impl Power {
    pub(super) fn new(dice: Dice) -> Self {
        Self(Arc::new(Mutex::new(Rack {
            media: Vec::new(),
            is_shared: false,
            dice,
        })))
    }

    pub(super) fn rack(&self) -> MutexGuard<'_, Rack> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Answers the requests for one disk until it is unmounted.
    fn serve(&self, at: usize, mut fuse: File) {
        let mut request = vec![0; MAX_WRITE_BYTES + 4096];
        while let Ok(length) = fuse.read(&mut request) {
            let (operation, id) = (word(&request, 4), &request[8..16]);
            if [FORGET, INTERRUPT, BATCH_FORGET].contains(&operation) {
                continue;
            }
            let mut rack = self.rack();
            if let (WRITE | FSYNC, Some(rest)) = (operation, &mut rack.media[at].countdown) {
                match rest.checked_sub(1) {
                    Some(less) => *rest = less,
                    None => rack.cut(at),
                }
            }
            let answer = rack.media[at].answer(operation, &request[HEADER_BYTES..length]);
            drop(rack);
            let (error, body) = answer.map_or_else(|it| (-it, Vec::new()), |it| (0, it));
            let size = (16 + body.len() as u32).to_ne_bytes();
            // The system refuses the answer if the caller was killed.
            drop(fuse.write(&[&size, &error.to_ne_bytes(), id, &body].concat()));
        }
    }
}

/// Runs a program. An error contains its output.
pub(super) fn run(command: &mut Command) -> Result<(), String> {
    match command.output() {
        Ok(output) if output.status.success() => Ok(()),
        other => Err(format!("{command:?} has failed: {other:?}")),
    }
}

/// A disk with a mounted file system.
pub(super) struct Device {
    power: Power,
    at: usize,
    image: PathBuf,
    pub(super) root: PathBuf,
}

impl Device {
    /// Creates and mounts an empty file system below `folder`. Fails if this machine cannot.
    pub(super) fn new(power: &Power, folder: &Path, file_system: &str) -> Result<Self, String> {
        let at = power.rack().media.len();
        power.rack().media.push(Medium::default());
        let [image, root] = ["image", "disk"].map(|it| folder.join(format!("{it}-{at}")));
        fs::write(&image, "").unwrap();
        fs::create_dir(&root).unwrap();
        let fuse = File::options().read(true).write(true).open("/dev/fuse");
        let fuse = fuse.map_err(|error| format!("/dev/fuse: {error}"))?;
        // Without the first two options, `mount` would start a helper or read the new file.
        run(Command::new("mount")
            .args([
                "--internal-only",
                "--no-canonicalize",
                "--no-mtab",
                "-tfuse",
            ])
            .args(["-ofd=0,rootmode=100000,user_id=0,group_id=0", "device"])
            .arg(&image)
            .stdin(fuse.try_clone().unwrap()))?;
        let (power, server) = (power.clone(), power.clone());
        thread::spawn(move || server.serve(at, fuse));
        let device = Self {
            power,
            at,
            image,
            root,
        };
        let options: &[_] = match file_system {
            "ext4" => &[
                "-qF",
                "-b4096",
                "-eremount-ro",
                "-Enodiscard,lazy_journal_init=1",
            ],
            "xfs" => &["-qfK"],
            _ => &[],
        };
        let mut format = Command::new(format!("mkfs.{file_system}"));
        run(format.args(options).arg(&device.image))?;
        device.mount()?;
        Ok(device)
    }

    fn mount(&self) -> Result<(), String> {
        let options = env::var("ALMADIA_POWER_MOUNT").unwrap_or_else(|_| "defaults".to_owned());
        run(Command::new("mount")
            .arg(format!("-oloop,{options}"))
            .args([&self.image, &self.root]))
    }

    /// Reads or changes the disk. It answers no request meanwhile.
    pub(super) fn with<T>(&self, change: impl FnOnce(&mut Medium) -> T) -> T {
        change(&mut self.power.rack().media[self.at])
    }

    /// Mounts what has remained after the loss of power.
    pub(super) fn reboot(&self) {
        run(Command::new("umount").arg(&self.root)).unwrap();
        self.with(|it| {
            assert!(it.is_off);
            it.durable.extend(mem::take(&mut it.survivors));
            (it.cache, it.is_off, it.errors.0) = (Sectors::new(), false, 0);
        });
        self.mount().unwrap();
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        for path in [&self.root, &self.image] {
            // After a failure, it may not be mounted.
            drop(run(Command::new("umount").arg("--lazy").arg(path)));
        }
    }
}
