//! The faults that destroy data.

use super::{Fault, Faults};
use crate::Dice;
use crate::service::cluster::Cluster;
use crate::service::units::{SECOND, name};
use crate::storage::SimDisk;

/// The losses of one directory, with one entry for each share of their chance.
const LOSSES: [Fault; 8] = [
    Fault::LostDirectory,
    Fault::LostDirectory,
    Fault::LostDirectory,
    Fault::LostDirectory,
    Fault::DamagedLog,
    Fault::MissingFile,
    Fault::DamagedSnapshot,
    Fault::OldCopy,
];

/// Returns a random file of a machine that has one of these extensions.
pub(crate) fn any_file(
    cluster: &Cluster<'_>,
    dice: &mut Dice,
    at: usize,
    extensions: &[&str],
) -> Option<String> {
    let mut names = cluster.machines[at].file_names();
    names.retain(|name| extensions.iter().any(|it| name.ends_with(it)));
    // The newest file is the most interesting one.
    let position = if dice.chance(500) {
        names.len().saturating_sub(1)
    } else {
        dice.position(names.len())
    };
    names.into_iter().nth(position)
}

/// Changes a bit in a file. Prefers the last bytes, and avoids the zeros of unused space.
pub(crate) fn flip_bit(cluster: &mut Cluster<'_>, dice: &mut Dice, at: usize, file: &str) {
    cluster.note(format_args!("{} has a changed bit in {file}", name(at)));
    cluster.machines[at].has_damaged_file = true;
    let file = cluster.machines[at]
        .disk
        .open(file)
        .expect("the file exists");
    let mut bytes = vec![0; file.size_bytes().expect("reads do not fail") as usize];
    file.read_at(0, &mut bytes).expect("reads do not fail");
    let used: Vec<usize> = (0..bytes.len())
        .rev()
        .filter(|&it| bytes[it] != 0)
        .collect();
    let among = if dice.chance(500) {
        used.len().min(50)
    } else {
        used.len()
    };
    let offset = used[dice.position(among)];
    let written = file.write_at(offset as u64, &[bytes[offset] ^ 1 << dice.position(8)]);
    written.and_then(|()| file.sync()).expect("the disk works");
}

/// Gives a machine an old copy of its directory.
pub(crate) fn put_back(cluster: &mut Cluster<'_>, at: usize, disk: SimDisk) {
    cluster.note(format_args!(
        "{} gets an old copy of its directory",
        name(at)
    ));
    cluster.end_process(at, false);
    disk.set_capacity(None);
    let machine = &mut cluster.machines[at];
    (machine.disk, machine.is_old_copy, machine.is_damaged) = (disk, true, true);
    cluster.totals.old_copies += 1;
}

impl Faults {
    /// Chooses the next loss. After a copy of a directory was taken, this puts the copy back.
    pub(crate) fn any_loss(&mut self) -> Option<Fault> {
        let loss = LOSSES[self.dice.position(LOSSES.len())];
        let loss = if self.old_copy.is_some() {
            Fault::OldCopy
        } else {
            loss
        };
        self.is_enabled(loss).then_some(loss)
    }

    /// Destroys data on a machine. For [`Fault::DamagedLog`], its host must have stopped in the
    /// normal way. After a crash, damage of the last write would look like an interrupted write.
    pub(crate) fn lose(&mut self, cluster: &mut Cluster<'_>, loss: Fault, at: usize) {
        let until = cluster.now + 2 * SECOND;
        if loss == Fault::OldCopy {
            return self.use_old_copy(cluster, at);
        }
        if matches!(loss, Fault::LostDirectory | Fault::LostReplicas) {
            self.record_active(loss, until);
            cluster.totals.replaced += 1;
            return cluster.wipe(at);
        }
        if loss == Fault::MissingFile && self.dice.chance(700) {
            cluster.crash(at);
        }
        let extensions: &[&str] = match (loss == Fault::MissingFile, loss == Fault::DamagedLog) {
            (true, _) => &[".log", ".kept", ".snapshot"],
            (_, true) => &[".log", ".kept"],
            _ => &[".snapshot"],
        };
        let Some(file) = any_file(cluster, &mut self.dice, at, extensions) else {
            return;
        };
        self.record_active(loss, until);
        cluster.machines[at].is_damaged = true;
        if loss == Fault::MissingFile {
            cluster.note(format_args!("{} loses {file}", name(at)));
            let disk = &cluster.machines[at].disk;
            disk.remove(&file)
                .and_then(|()| disk.sync_directory())
                .expect("the disk works");
            cluster.totals.missing_files += 1;
        } else {
            flip_bit(cluster, &mut self.dice, at, &file);
            cluster.totals.damaged_snapshots += u64::from(loss == Fault::DamagedSnapshot);
        }
    }

    /// Damages a snapshot of a placed group. Often, the host then restarts, and so needs the file.
    pub(crate) fn damage_placed(&mut self, cluster: &mut Cluster<'_>, at: usize) {
        let mut files = cluster.machines[at].file_names();
        files.retain(|it| {
            it.ends_with(".snapshot")
                && it.starts_with("0010")
                && !it.starts_with("0010000000000000")
        });
        if let Some(file) = files.get(self.dice.position(files.len())) {
            self.record_active(Fault::DamagedSnapshot, cluster.now + 2 * SECOND);
            cluster.machines[at].is_damaged = true;
            flip_bit(cluster, &mut self.dice, at, file);
            if self.dice.chance(700) {
                cluster.crash(at);
            }
        }
    }

    /// Drops the copy of a directory, because the members change. Not all of them would have seen
    /// the newer start.
    pub(crate) fn drop_old_copy(&mut self) {
        self.old_copy = None;
    }

    /// Takes a copy of a directory, and restarts its host. The next time, puts the copy back. All
    /// other members have then seen the newer start, so they can detect the copy.
    fn use_old_copy(&mut self, cluster: &mut Cluster<'_>, at: usize) {
        let Some((at, disk, taken)) = self.old_copy.take() else {
            cluster.crash(at);
            self.old_copy = Some((
                at,
                cluster.machines[at].copy_of_disk(),
                cluster.next_number(),
            ));
            return;
        };
        if cluster.machines[at]
            .running
            .as_ref()
            .is_some_and(|it| it.id.run > taken)
        {
            self.record_active(Fault::OldCopy, cluster.now + 2 * SECOND);
            put_back(cluster, at, disk);
        }
    }

    /// Switches machines off for good. Their disks stay, but the operator takes them for lost.
    pub(crate) fn lose_machines(
        &mut self,
        cluster: &mut Cluster<'_>,
        loss: Fault,
        machines: impl IntoIterator<Item = usize>,
    ) {
        self.record_active(loss, cluster.now + 8 * SECOND);
        for at in machines {
            cluster.note(format_args!("{} is lost", name(at)));
            cluster.end_process(at, false);
            cluster.machines[at].starts_at = None;
        }
    }
}
