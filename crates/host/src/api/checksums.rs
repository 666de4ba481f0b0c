//! The comparison of one group by the checksums of its replicas.

use std::collections::BTreeMap;
use std::pin::pin;

use super::Admin;
use super::timeout::{race, within};
use crate::health::HealthRequest;
use crate::health::local::{InspectionScope, UnreadyGroup};
use crate::log::GroupId;
use crate::placement::ReadRequest;
use crate::status::Verification;
use crate::tuning::{ELECTION_TICKS, VERIFY_TIMEOUT_TICKS};

const SILENT: &str = "it has sent no checksum. The status of its host shows why";
const LATE: &str = "its comparison has not ended in time. Try again";

/// The group to compare: through its replica on this host, or through its leader.
#[derive(Clone, Copy)]
pub(super) enum ComparedGroup<'a> {
    Local(GroupId),
    Placed(GroupId, &'a str),
}

impl Admin {
    /// Returns the checksum of the [data to verify](crate::DiskStateMachine::data_to_verify) of
    /// each replica of the group with this id, or the reason why it has none. The keys are the
    /// names of the members. A placed group needs no replica on this host.
    /// [`ChecksumReport::collect`](crate::ChecksumReport::collect) judges the results of all
    /// groups.
    ///
    /// Unlike [`verify`](crate::Replicated::verify), this gives up on a group that answers no read
    /// for five election timeouts. So the [timeout](Self::with_timeout) can be as long as your
    /// largest group needs.
    ///
    /// # Errors
    ///
    /// If the group does not exist, does not work or is not compared.
    pub async fn checksums(
        &self,
        group: u64,
    ) -> Result<BTreeMap<String, Result<u32, String>>, UnreadyGroup> {
        let mut group_name = None;
        let call = async {
            let name = self.client.inspect(move |context| {
                let record = context.view.catalog.get(GroupId(group))?;
                Some(record.description.name.clone())
            });
            group_name = name.await.map_err(|it| it.to_string())?;
            self.compare_if_possible(match &group_name {
                Some(name) => ComparedGroup::Placed(GroupId(group), name),
                None => ComparedGroup::Local(GroupId(group)),
            })
            .await
        };
        let found = within(self.client.timeout, pin!(call), LATE.to_owned()).await;
        found.map(by_member).map_err(|reason| UnreadyGroup {
            group,
            group_name,
            reason,
        })
    }

    /// Compares the replicas of a group. Returns a reason instead if the group stops answering
    /// reads, or if its state machine supplies no data.
    async fn compare_if_possible(&self, group: ComparedGroup<'_>) -> Result<Verification, String> {
        let found = race(self.compare(group), async {
            Err(self.wait_for_read_failure(group).await)
        })
        .await?;
        if found.checksums.is_empty() && found.is_confirmed() {
            Err("its state machine has no data to verify".to_owned())
        } else {
            Ok(found)
        }
    }

    /// Probes a group with reads, and returns the reason only when one fails. Callers race it
    /// against a comparison, which would otherwise wait forever for a group that does not work.
    pub(super) async fn wait_for_read_failure(&self, group: ComparedGroup<'_>) -> String {
        loop {
            self.sleep_ticks(ELECTION_TICKS).await;
            if let Err(reason) = self.wait_for_read(group).await {
                return reason;
            }
        }
    }

    /// Starts the comparison of a group's replicas, and waits for its result. For a local group,
    /// adds this host to `same`.
    async fn compare(&self, group: ComparedGroup<'_>) -> Result<Verification, String> {
        match group {
            ComparedGroup::Placed(id, name) => self
                .client
                .verify(id, name)
                .await
                .map_err(|it| it.to_string()),
            ComparedGroup::Local(id) => {
                let found = self
                    .ask_health(|caller| HealthRequest::Verify(id, caller))
                    .await;
                let found = found.map_err(|_| "it does not exist, or does not run on this host")?;
                let mut found = found.map_err(|it| it.to_string())?;
                let status = self.status();
                let own = status.replicas.get(&status.replica);
                found.same.extend(own.map(|it| it.name.clone()));
                Ok(found)
            }
        }
    }

    /// Waits for a limited time until the group answers a read.
    async fn wait_for_read(&self, group: ComparedGroup<'_>) -> Result<(), String> {
        match group {
            ComparedGroup::Placed(id, name) => {
                let timeout = async {
                    self.sleep_ticks(VERIFY_TIMEOUT_TICKS).await;
                    Err("this host reaches no leader with a majority".to_owned())
                };
                // If the timeout wins, the long poll cancels the request, which would otherwise
                // stay with the leader.
                let read = self.client.ask_leader(id, name, ReadRequest::Ready);
                race(
                    async { read.await.map(drop).map_err(|it| it.to_string()) },
                    timeout,
                )
                .await
            }
            ComparedGroup::Local(id) => {
                // After an error, this queue has the group with the reason why it is not ready.
                let mut waiting = [].into();
                let ready = self
                    .wait_for_groups(
                        InspectionScope::Only(vec![id]),
                        &mut waiting,
                        VERIFY_TIMEOUT_TICKS,
                    )
                    .await;
                ready.map_err(|error| {
                    waiting
                        .pop_front()
                        .map_or(error.to_string(), |it| it.reason.into_owned())
                })
            }
        }
    }
}

/// Returns for each member its checksum, or the reason why it has none.
fn by_member(found: Verification) -> BTreeMap<String, Result<u32, String>> {
    // Each member is in one of these lists, by the result of its comparison.
    let names = [found.same, found.different, found.unknown]
        .into_iter()
        .flatten();
    let result = |name: String| {
        let failure = || {
            found
                .failures
                .get(&name)
                .map_or(SILENT, String::as_str)
                .to_owned()
        };
        let checksum = found.checksums.get(&name).copied().ok_or_else(failure);
        (name, checksum)
    };
    names.map(result).collect()
}
