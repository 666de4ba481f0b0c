//! The business logic: jobs that workers lease for some seconds.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use almadia_host::{Context, Service};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Queue {
    last_id: u64,
    pub(crate) jobs: BTreeMap<u64, Job>,
    pub(crate) free: BTreeSet<u64>,
    /// The jobs that become free again, ordered by their times.
    leases: BTreeSet<(SystemTime, u64)>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Job {
    text: String,
    /// The number of leases. Only the worker with the latest one can finish the job.
    pub(crate) attempt: u64,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Command {
    Add { text: String },
    Take { seconds: u32 },
    Finish { id: u64, attempt: u64 },
    Expire,
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Reply {
    Added { id: u64 },
    Taken { id: u64, job: Job },
    Done,
    Nothing,
}

impl Service for Queue {
    type Command = Command;
    type Reply = Reply;

    fn apply(&mut self, command: Command, context: &Context) -> Reply {
        match command {
            Command::Add { text } => {
                self.last_id += 1;
                self.jobs.insert(self.last_id, Job { text, attempt: 0 });
                self.free.insert(self.last_id);
                Reply::Added { id: self.last_id }
            }
            Command::Take { seconds } => {
                let first = self.free.pop_first();
                let Some((id, job)) = first.and_then(|id| Some((id, self.jobs.get_mut(&id)?)))
                else {
                    return Reply::Nothing;
                };
                job.attempt += 1;
                let end = context.time + Duration::from_secs(seconds.into());
                self.leases.insert((end, id));
                let job = job.clone();
                Reply::Taken { id, job }
            }
            Command::Finish { id, attempt } => {
                if self.jobs.get(&id).is_none_or(|job| job.attempt != attempt) {
                    return Reply::Nothing;
                }
                self.jobs.remove(&id);
                self.free.remove(&id);
                Reply::Done
            }
            Command::Expire => {
                while let Some(&(_, id)) = self.leases.first().filter(|it| it.0 <= context.time) {
                    self.leases.pop_first();
                    self.free.extend(self.jobs.contains_key(&id).then_some(id));
                }
                Reply::Done
            }
        }
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        self.leases.first().map(|&(end, _)| (end, Command::Expire))
    }
}
