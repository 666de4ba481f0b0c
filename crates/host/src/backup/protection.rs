//! Decides whether a new backup may replace the content of a file.
//!
//! Invariant: without a confirmation, a backup replaces only an empty file, or a backup of the same
//! cluster of whose groups it lacks none that may still exist.

use std::io::{self, Read};

use super::format::{
    ALL_OTHERS, BackupSummary, GROUP_LIST, GroupBackup, MAGIC, UNRESTORED, read_name,
};
use crate::error::backup::BackupError;
use crate::machine::{BackupHead, Owner};

/// What an existing file contains.
enum OldContent {
    Nothing,
    Cluster(BackupSummary),
    /// The backup of one group. It names no owner if it has no snapshot, or one of 0.1.0.
    Group(Option<Owner>),
    /// Anything else, with its description.
    Unknown(String),
}

impl OldContent {
    fn read(mut old: impl Read) -> Result<Self, BackupError> {
        let mut first = Vec::new();
        (old.by_ref().take(MAGIC.len() as u64)).read_to_end(&mut first)?;
        let mut whole = first.as_slice().chain(old);
        if first.is_empty() {
            return Ok(Self::Nothing);
        }
        if !read_name(&mut first.as_slice())? {
            let unknown = |_| Self::Unknown("content that is no readable backup".to_owned());
            return Ok(
                BackupHead::read(&mut whole).map_or_else(unknown, |it| Self::Group(it.owner))
            );
        }
        match BackupSummary::check(whole) {
            Ok(summary) => Ok(Self::Cluster(summary)),
            Err(BackupError::Damaged(fault)) => Ok(Self::Unknown(format!(
                "a backup whose cluster is unknown, because {fault}"
            ))),
            Err(error) => Err(error),
        }
    }
}

/// Describes the content `old` if the backup of one group of this `owner` may not replace it.
pub(crate) fn protection_from_group(
    owner: Option<Owner>,
    old: impl Read,
) -> io::Result<Option<String>> {
    Ok(match OldContent::read(old).map_err(io::Error::other)? {
        OldContent::Nothing => None,
        OldContent::Group(old) if old == owner => None,
        OldContent::Group(old) => Some(match old.zip(owner) {
            Some((old, new)) if old.cluster == new.cluster => {
                format!("the backup of another group, with the id {}", old.group)
            }
            Some(_) => "the backup of a group of another cluster".to_owned(),
            None => "the backup of a group that may be another one".to_owned(),
        }),
        OldContent::Cluster(old) => Some(format!("the backup of a whole cluster ({old})")),
        OldContent::Unknown(content) => Some(content),
    })
}

impl BackupSummary {
    /// Returns whether this backup lacks a group of `old` that need not have been deleted. Backups can
    /// overlap, and a recovery can take a cluster back.
    fn may_precede_groups_of(&self, old: &Self) -> bool {
        let own = |id| Some(&self.groups[self.groups.binary_search_by_key(&id, |it| it.id).ok()?]);
        let is_ahead =
            |old: &GroupBackup| own(old.id).is_some_and(|it| it.last_entry < old.last_entry);
        let is_later = old.unix_millis > self.unix_millis || old.groups.iter().any(is_ahead);
        is_later && old.groups.iter().any(|it| own(it.id).is_none())
    }

    /// Describes the content `old` if this backup [may not replace](Self::may_replace) it. This is
    /// not part of the API.
    ///
    /// # Errors
    ///
    /// If the content cannot be read.
    #[doc(hidden)]
    pub fn protection_of(&self, old: impl Read) -> Result<Option<String>, BackupError> {
        let also_missing = match OldContent::read(old)? {
            OldContent::Nothing => return Ok(None),
            OldContent::Cluster(old) if old.cluster == self.cluster => {
                if self.may_precede_groups_of(&old) {
                    return Ok(Some(format!("a later backup with further groups ({old})")));
                }
                old.missing
            }
            OldContent::Group(Some(old)) if old.cluster == self.cluster => Vec::new(),
            OldContent::Cluster(old) => {
                return Ok(Some(format!("the backup of another cluster ({old})")));
            }
            OldContent::Group(_) => {
                let content = "the backup of a group that may belong to another cluster";
                return Ok(Some(content.to_owned()));
            }
            OldContent::Unknown(content) => return Ok(Some(content)),
        };
        if self.missing.iter().any(|it| it.ends_with(UNRESTORED)) {
            let content = "a backup that the unfinished restore may need";
            return Ok(Some(content.to_owned()));
        }
        // Even a group that the old backup does not list can have its data in there, because it may
        // have been split off since. So only a group that both name as missing is no loss.
        let may_be_lost = |it: &&String| {
            [GROUP_LIST, ALL_OTHERS].contains(&it.as_str()) || !also_missing.contains(it)
        };
        let lost = self.missing.iter().find(may_be_lost);
        planted!(PartialReplaces => let lost = lost.filter(|_| false));
        Ok(lost.map(|it| format!("a backup that may have what the new, partial one lacks: {it}")))
    }
}

#[cfg(test)]
#[test]
fn a_partial_backup_replaces_only_one_that_lacks_the_same_groups() {
    use super::format::{BackupWriter, Item};
    let summary = |missing: &[&str]| BackupSummary {
        id: 1,
        cluster: 1,
        unix_millis: 0,
        has_placement: true,
        groups: Vec::new(),
        missing: missing.iter().map(|&it| it.to_owned()).collect(),
    };
    let may_replace = |new, old| {
        let mut file = Vec::new();
        let mut writer = BackupWriter::begin(&mut file).unwrap();
        writer.write(&Item::End(summary(old))).unwrap();
        summary(new).protection_of(&file[..]).unwrap().is_none()
    };
    assert!(may_replace(&[], &["a"]) && may_replace(&["a"], &["a", "b"]));
    assert!(!may_replace(&["a"], &[]) && !may_replace(&["a", "b"], &["a"]));
    assert!(!may_replace(&[GROUP_LIST], &[GROUP_LIST]));
}
