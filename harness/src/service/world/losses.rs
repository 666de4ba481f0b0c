//! The faults that destroy data. The world causes one only while the cluster can bear the loss of a member.

use almadia_host::log::Files;

use super::{World, name};
use crate::service::network::SECOND;
use crate::storage::{Place, SimDisk};

/// Returns a copy of a disk, as it is when its process ends.
pub(super) fn copy_of(disk: &SimDisk) -> SimDisk {
    disk.begin();
    disk.crash(0, &[])
        .expect("the first crash always exists")
        .place
}

impl<const DISK: bool> World<'_, DISK> {
    /// Causes one loss after the other, each with other faults. In a storm, the cluster is seldom whole for long enough.
    pub(super) fn lose_in_turn(&mut self) {
        for _ in 0..3 {
            self.pass(SECOND);
            if self.dice.chance(200) && self.members.len() > 2 && self.is_whole() {
                // The next loss puts the copy back.
                self.old_copy = None;
                self.any_member().inspect(|&at| self.use_old_copy(at));
                self.heal();
                self.pass(SECOND);
            }
            self.lose_something();
            self.storm(SECOND);
            self.heal();
        }
    }

    pub(super) fn lose_something(&mut self) {
        let is_whole = self
            .whole_since
            .is_some_and(|since| self.now - since > SECOND / 2)
            && self.is_whole();
        let Some(at) = self
            .any_member()
            .filter(|_| is_whole && self.members.len() > 2 && self.has_copies())
        else {
            return;
        };
        match self.dice.below(8) {
            _ if self.old_copy.is_some() => self.use_old_copy(at),
            0..4 => {
                self.totals.replaced += 1;
                self.wipe(at);
            }
            4 => self.damage_log(at),
            5 => self.remove_file(at),
            6 => self.damage_snapshot(at),
            _ => self.use_old_copy(at),
        }
    }

    /// Returns a random file of a machine that has one of these extensions.
    pub(super) fn any_file(&mut self, at: usize, extensions: &[&str]) -> Option<String> {
        let mut names = Files::names(&self.machines[at].disk).expect("reads do not fail");
        names.retain(|name| extensions.iter().any(|it| name.ends_with(it)));
        // The newest file is the most interesting one.
        let position = if self.dice.chance(500) {
            names.len().saturating_sub(1)
        } else {
            self.dice.position(names.len())
        };
        names.into_iter().nth(position)
    }

    /// Changes a bit in a file. Prefers the last bytes, and avoids the zeros of unused space.
    pub(super) fn flip_bit(&mut self, at: usize, file: &str) {
        self.note(format_args!("{} has a changed bit in {file}", name(at)));
        let file = self.machines[at].disk.open(file).expect("the file exists");
        let mut bytes = vec![0; file.size_bytes().expect("reads do not fail") as usize];
        file.read_at(0, &mut bytes).expect("reads do not fail");
        let used: Vec<usize> = (0..bytes.len())
            .rev()
            .filter(|&it| bytes[it] != 0)
            .collect();
        let among = if self.dice.chance(500) {
            used.len().min(50)
        } else {
            used.len()
        };
        let offset = used[self.dice.position(among)];
        let written = file.write_at(offset as u64, &[bytes[offset] ^ 1 << self.dice.position(8)]);
        written.and_then(|()| file.sync()).expect("the disk works");
    }

    fn mark_damaged(&mut self, at: usize) {
        (self.machines[at].is_damaged, self.whole_since) = (true, None);
    }

    /// Stops a host in the normal way, and then damages its log. After a crash, damage of the last write would look like an
    /// interrupted write.
    fn damage_log(&mut self, at: usize) {
        let is_stormy = std::mem::take(&mut self.is_stormy);
        self.shut_down(at, self.now + 4 * SECOND);
        let limit = self.now + 3 * SECOND;
        while self.machines[at].running.is_some() && self.step(limit) {}
        self.is_stormy = is_stormy;
        if let Some(file) = self
            .any_file(at, &[".log", ".kept"])
            .filter(|_| self.machines[at].running.is_none())
        {
            self.mark_damaged(at);
            self.flip_bit(at, &file);
            self.machines[at].starts_at = Some(self.now);
        }
    }

    fn remove_file(&mut self, at: usize) {
        if self.dice.chance(700) {
            self.crash(at);
        }
        if let Some(file) = self.any_file(at, &[".log", ".kept", ".snapshot"]) {
            self.note(format_args!("{} loses {file}", name(at)));
            self.mark_damaged(at);
            let disk = &self.machines[at].disk;
            disk.remove(&file)
                .and_then(|()| disk.sync_directory())
                .expect("the disk works");
            self.totals.missing_files += 1;
        }
    }

    fn damage_snapshot(&mut self, at: usize) {
        if let Some(file) = self.any_file(at, &[".snapshot"]) {
            self.mark_damaged(at);
            self.flip_bit(at, &file);
            self.totals.damaged_snapshots += 1;
        }
    }

    /// Takes a copy of a directory, and restarts its host. The next time, puts the copy back. All other members have then seen
    /// the newer start, so they can detect the copy. The disk of a state machine cannot be copied.
    fn use_old_copy(&mut self, at: usize) {
        match self.old_copy.take() {
            _ if DISK => {}
            None => {
                self.crash(at);
                self.old_copy = Some((at, copy_of(&self.machines[at].disk), self.next_number()));
            }
            Some((at, disk, taken))
                if self.machines[at]
                    .running
                    .as_ref()
                    .is_some_and(|it| it.id.run > taken) =>
            {
                self.put_back(at, disk);
            }
            Some(_) => {}
        }
    }

    /// Starts a host with an old copy of its directory.
    pub(super) fn put_back(&mut self, at: usize, disk: SimDisk) {
        self.note(format_args!(
            "{} gets an old copy of its directory",
            name(at)
        ));
        self.end_process(at, false);
        self.mark_damaged(at);
        disk.set_capacity(None);
        (self.machines[at].disk, self.machines[at].is_old_copy) = (disk, true);
        self.totals.old_copies += 1;
        self.start(at);
    }
}
