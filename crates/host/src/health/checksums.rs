//! Decides whether the replicas of all groups of a database are equal.
//!
//! Invariant: a report is confirmed only if a complete list of the groups was made after the last
//! comparison, all replicas of each listed group have sent the same checksum, and no comparison has
//! found a difference or damage.

use std::collections::{BTreeMap, BTreeSet};

/// The second attempt is for a group that has moved or elected a leader during the first one.
const ATTEMPTS: u8 = 2;
/// Groups that never stop splitting must not keep the comparison from ending.
const MAX_LISTS: usize = 8;

type ChecksumsByMember = BTreeMap<String, Result<u32, String>>;

/// The calls with which [`ChecksumReport::collect`] reaches a database. A tool can implement them
/// with your own protocol. Give each call a timeout.
pub trait ChecksumSource {
    /// The reason why the groups cannot be listed.
    type Error;

    /// Returns the ids of the groups with [data to
    /// verify](crate::DiskStateMachine::data_to_verify), and whether this list is complete. It is
    /// not while a group splits, or while the ranges of your keys have a gap.
    fn groups(&mut self) -> impl Future<Output = Result<(Vec<u64>, bool), Self::Error>>;

    /// Returns the result of [`Admin::checksums`](crate::Admin::checksums) on any host.
    fn checksums(&mut self, group: u64) -> impl Future<Output = Result<ChecksumsByMember, String>>;

    /// Waits before another attempt, for about an election timeout.
    fn pause(&mut self) -> impl Future<Output = ()>;

    /// Returns whether an error means that your data is damaged. Its group gets no second attempt,
    /// because a repair would hide the damage.
    fn is_damage(&self, error: &str) -> bool;

    /// Receives the progress after each comparison.
    fn progress(&mut self, _compared: usize, _groups: usize) {}
}

/// The reason why the replicas of a group are not known to be equal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChecksumFault {
    /// The data differs. Each list has the names of the members with the same checksum.
    Differs(Vec<Vec<String>>),
    /// The member with this name has sent no checksum, for this reason.
    Replica(String, String),
    /// The group was not compared, for this reason.
    Group(String),
}

/// The result of comparing the replicas of all groups of a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "only `is_confirmed` tells whether the replicas are equal"]
pub struct ChecksumReport {
    /// The ids of the groups whose replicas are all equal.
    pub equal: BTreeSet<u64>,
    /// The faults of each other group.
    pub faults: BTreeMap<u64, Vec<ChecksumFault>>,
    /// Whether the last list of the groups was complete, and not empty.
    pub has_all_groups: bool,
}

impl ChecksumReport {
    /// Compares one group after the other, including those that splits create meanwhile. A group
    /// that cannot be compared gets a second attempt. A difference is no error, so check
    /// [`is_confirmed`](Self::is_confirmed).
    ///
    /// # Errors
    ///
    /// If the source cannot list its groups at the start. After that, this only makes the report
    /// incomplete.
    pub async fn collect<S: ChecksumSource>(source: &mut S) -> Result<Self, S::Error> {
        let mut report = Self::default();
        let mut attempts = BTreeMap::<u64, u8>::new();
        for list in 1..=MAX_LISTS {
            let (groups, is_complete) = match source.groups().await {
                Err(error) if list == 1 => return Err(error),
                listed => listed.unwrap_or_default(),
            };
            let groups = BTreeSet::from_iter(groups);
            report.has_all_groups = is_complete && !groups.is_empty();
            if report.has_all_groups {
                // A group that was deleted meanwhile needs no comparison.
                report
                    .faults
                    .retain(|id, faults| groups.contains(id) || has_proof(faults, source));
                attempts.retain(|id, _| groups.contains(id));
            }
            let is_due = |id: &u64| {
                !report.equal.contains(id)
                    && !report
                        .faults
                        .get(id)
                        .is_some_and(|it| has_proof(it, source))
                    && attempts.get(id) != Some(&ATTEMPTS)
            };
            let due = Vec::from_iter(groups.iter().copied().filter(is_due));
            if list == MAX_LISTS || due.is_empty() && report.has_all_groups {
                let late = || {
                    vec![ChecksumFault::Group(
                        "it was created during the comparison. Try again".to_owned(),
                    )]
                };
                for id in due {
                    report.faults.entry(id).or_insert_with(late);
                }
                break;
            }
            let mut will_repeat = !report.has_all_groups;
            for id in due {
                let faults = faults_of(source.checksums(id).await);
                let attempt = *attempts.entry(id).and_modify(|it| *it += 1).or_insert(1);
                if faults.is_empty() {
                    report.faults.remove(&id);
                    report.equal.insert(id);
                } else {
                    will_repeat |= attempt < ATTEMPTS && !has_proof(&faults, source);
                    report.faults.insert(id, faults);
                }
                source.progress(attempts.len().min(groups.len()), groups.len());
            }
            if will_repeat {
                source.pause().await;
            }
        }
        Ok(report)
    }

    /// Returns whether all replicas of all groups were compared, and are equal.
    #[must_use]
    pub fn is_confirmed(&self) -> bool {
        self.has_all_groups && self.faults.is_empty()
    }
}

/// Returns whether a fault proves that a replica is wrong. A difference or damaged data is such a
/// proof, and its group is not compared again. Other faults may be temporary.
fn has_proof(faults: &[ChecksumFault], source: &impl ChecksumSource) -> bool {
    faults.iter().any(|fault| match fault {
        ChecksumFault::Differs(_) => true,
        ChecksumFault::Replica(_, error) | ChecksumFault::Group(error) => source.is_damage(error),
    })
}

/// Turns the checksums of the replicas of one group into faults. The result is empty if all have
/// sent the same checksum.
fn faults_of(found: Result<ChecksumsByMember, String>) -> Vec<ChecksumFault> {
    let found = match found {
        Ok(found) if found.is_empty() => {
            return vec![ChecksumFault::Group("no replica has answered".to_owned())];
        }
        Ok(found) => found,
        Err(reason) => return vec![ChecksumFault::Group(reason)],
    };
    let mut sides = BTreeMap::<u32, Vec<String>>::new();
    let mut faults = Vec::new();
    for (member, checksum) in found {
        match checksum {
            Ok(checksum) => sides.entry(checksum).or_default().push(member),
            Err(reason) => faults.push(ChecksumFault::Replica(member, reason)),
        }
    }
    if sides.len() > 1 {
        faults.push(ChecksumFault::Differs(sides.into_values().collect()));
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    type Listed = Result<(Vec<u64>, bool), ()>;

    /// Both functions get the number of earlier comparisons.
    struct Script {
        groups: fn(u64) -> Listed,
        checksums: fn(u64) -> Vec<Result<u32, &'static str>>,
        calls: u64,
    }

    impl ChecksumSource for Script {
        type Error = ();

        async fn groups(&mut self) -> Listed {
            (self.groups)(self.calls)
        }

        async fn checksums(&mut self, _: u64) -> Result<ChecksumsByMember, String> {
            let found = (self.checksums)(self.calls).into_iter().zip('a'..);
            self.calls += 1;
            Ok(found
                .map(|(it, name)| (name.into(), it.map_err(String::from)))
                .collect())
        }

        async fn pause(&mut self) {}

        fn is_damage(&self, error: &str) -> bool {
            error == "damaged"
        }
    }

    const EQUAL: Script = Script {
        groups: |_| Ok((vec![1], true)),
        checksums: |_| vec![Ok(0), Ok(0)],
        calls: 0,
    };

    fn collect(mut script: Script) -> ChecksumReport {
        pollster::block_on(ChecksumReport::collect(&mut script)).unwrap()
    }

    #[test]
    fn only_a_missing_checksum_gets_a_second_attempt() {
        let with = |checksums| collect(Script { checksums, ..EQUAL });
        assert!(with(|call| vec![Ok(0), (call > 0).then_some(0).ok_or("silent")]).is_confirmed());
        assert!(!with(|call| vec![Ok(0), (call > 1).then_some(0).ok_or("silent")]).is_confirmed());
        assert!(!with(|call| vec![Ok(0), (call > 0).then_some(0).ok_or("damaged")]).is_confirmed());
        let sides = vec![vec!["a".to_owned()], vec!["b".to_owned()]];
        assert_eq!(
            with(|call| vec![Ok(0), Ok((call == 0).into())]).faults[&1],
            [ChecksumFault::Differs(sides)]
        );
        assert!(!with(|_| Vec::new()).is_confirmed());
    }

    #[test]
    fn the_list_after_the_last_comparison_counts() {
        let with = |groups| collect(Script { groups, ..EQUAL });
        let report = with(|call| Ok(((0..=call.min(3)).collect(), true)));
        assert!(report.is_confirmed() && report.equal.len() == 4);
        assert!(!with(|call| Ok(((0..=call).collect(), true))).is_confirmed());
        assert!(with(|call| Ok((vec![1], call > 0))).is_confirmed());
        assert!(!with(|call| Ok((vec![1], call == 0))).is_confirmed());
        assert!(!with(|call| (call == 0).then(|| (vec![1], true)).ok_or(())).is_confirmed());
        assert!(!with(|_| Ok((Vec::new(), true))).is_confirmed());
    }

    #[test]
    fn a_group_that_returns_to_the_list_is_compared_again() {
        let report = collect(Script {
            groups: |call| Ok((vec![u64::from(call == 2)], true)),
            checksums: |call| vec![(call == 2).then_some(0).ok_or("silent")],
            calls: 0,
        });
        assert!(report.faults.contains_key(&0), "{report:?}");
    }

    #[test]
    fn a_deleted_group_keeps_only_a_proved_fault() {
        let with = |checksums| {
            collect(Script {
                groups: |call| Ok((vec![call.min(1)], true)),
                checksums,
                calls: 0,
            })
        };
        assert!(with(|call| vec![(call > 0).then_some(0).ok_or("silent")]).is_confirmed());
        assert!(!with(|call| vec![Ok(0), Ok((call == 0).into())]).is_confirmed());
    }
}
