//! The queries of the operator about a whole host.

use std::collections::BTreeMap;

use almadia_host::{Admin, ChecksumReport, ChecksumSource, Placement, PlacementError};

use super::Operator;
use crate::service::cluster::{Console, Signal};
use crate::service::record::Record;
use crate::service::units::{FIRST, name};

/// The groups to compare.
pub(crate) enum Listing {
    Fixed(Vec<u64>),
    Catalog(Placement),
}

struct Database(Admin, Listing);

impl ChecksumSource for Database {
    type Error = PlacementError;

    async fn groups(&mut self) -> Result<(Vec<u64>, bool), PlacementError> {
        let report = match &self.1 {
            Listing::Fixed(groups) => return Ok((groups.clone(), true)),
            Listing::Catalog(placement) => placement.report().await?,
        };
        let groups = report.groups.iter().filter(|it| !it.is_splitting);
        let ids = Vec::from_iter(groups.map(|it| it.id));
        let is_complete = report.is_current && ids.len() == report.groups.len();
        Ok((ids, is_complete))
    }

    async fn checksums(
        &mut self,
        group: u64,
    ) -> Result<BTreeMap<String, Result<u32, String>>, String> {
        self.0.checksums(group).await.map_err(|it| it.reason)
    }

    async fn pause(&mut self) {}

    fn is_damage(&self, error: &str) -> bool {
        error.contains("out of order")
    }
}

pub(crate) async fn compare_all(admin: Admin, groups: Listing) -> ChecksumReport {
    let report = ChecksumReport::collect(&mut Database(admin, groups)).await;
    report.expect("the host lists its groups")
}

impl Operator {
    /// Compares a group on all hosts and a placed one. The call also has to end for groups without
    /// data to verify.
    pub(super) fn compare_checksums(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let Some(admin) = console.handle(at, FIRST).map(|it| it.admin()) else {
            return;
        };
        let known = &self.placed.known;
        let placed = known
            .keys()
            .nth(self.dice.position(known.len().max(1)))
            .copied();
        let groups = Listing::Fixed(placed.into_iter().chain([self.any_group()]).collect());
        console.call(at, ("check up", 0), async move {
            Signal::Record(Record::Compared(compare_all(admin, groups).await))
        });
    }

    /// Only the scenarios know the right answers. In a random run, each call has to end, and no
    /// states may differ.
    pub(super) fn query_host(&mut self, console: &mut Console<'_, '_>, at: usize) {
        let Some(host) = console.handle(at, FIRST).cloned() else {
            return;
        };
        let (choice, member) = (
            self.dice.below(4),
            self.dice.position(console.machines().end),
        );
        console.call(at, ("check up", 0), async move {
            match choice {
                0 => drop(host.can_stop(vec![name(member)]).await),
                1 => drop(host.ready_all().await),
                2 => drop(host.can_serve().await),
                _ => {
                    let all = host
                        .verify_all()
                        .await
                        .into_iter()
                        .flat_map(|it| it.compared);
                    if let Some(it) = all.max_by_key(|it| it.result.different.len()) {
                        return Signal::Record(Record::VerifiedAll(it.group, it.result));
                    }
                }
            }
            Signal::Nothing
        });
    }
}
