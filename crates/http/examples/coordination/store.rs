//! Keys with revisions, compare-and-swap, leases, locks with fencing tokens, and a feed of changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use almadia_host::{Context, EventLog, EventStore, Feed, Placeable, Revisions, Service, Uptime};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Store {
    items: BTreeMap<String, Item>,
    leases: BTreeMap<u64, Lease>,
    /// The ids of the leases, in the order of their ends.
    ends: BTreeSet<(Uptime, u64)>,
    /// Numbers the changes and the leases. The numbers also grow across a restore.
    revisions: Revisions,
    changes: EventLog<Change>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Item {
    pub(crate) value: String,
    pub(crate) revision: u64,
    /// The key is deleted when this lease ends.
    pub(crate) lease: Option<u64>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Lease {
    seconds: u32,
    end: Uptime,
    keys: BTreeSet<String>,
}

/// An event of the feed. A deleted key has no value.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) key: String,
    pub(crate) value: Option<String>,
    pub(crate) revision: u64,
}

/// With `if_revision`, a command needs a key with this revision. 0 stands for a missing key.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Command {
    Put {
        key: String,
        value: String,
        lease: Option<u64>,
        if_revision: Option<u64>,
    },
    Delete {
        key: String,
        if_revision: Option<u64>,
    },
    /// Begins a lease. Its holder can rely on it for this time after sending this or `Renew`.
    Grant {
        seconds: u32,
    },
    Renew(u64),
    Revoke(u64),
    /// Creates a key for a lease, unless another one holds it. The revision is the fencing token.
    /// To unlock the key, delete it with this token as `if_revision`.
    Lock {
        key: String,
        lease: u64,
    },
    Expire,
}

impl Command {
    /// Only the timer may end a lease that is due.
    pub(crate) fn is_public(&self) -> bool {
        *self != Self::Expire
    }
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Reply {
    Revision(u64),
    Lease(u64),
    /// The command has changed nothing, because the key has this item.
    Conflict(Option<Item>),
    NoSuchLease(u64),
}

impl Store {
    fn compare(&self, key: &str, expected: Option<u64>) -> Result<(), Reply> {
        let item = self.items.get(key);
        if expected.is_some_and(|it| it != item.map_or(0, |item| item.revision)) {
            return Err(Reply::Conflict(item.cloned()));
        }
        Ok(())
    }

    /// Sets or deletes a key, and adds the change to the feed.
    fn set(
        &mut self,
        key: String,
        value: Option<String>,
        lease: Option<u64>,
        context: &Context,
    ) -> Result<Reply, Reply> {
        if let Some(id) = lease {
            let holder = self.leases.get_mut(&id).ok_or(Reply::NoSuchLease(id))?;
            holder.keys.insert(key.clone());
        }
        let revision = self.revisions.next(context);
        let old = match value.clone() {
            Some(value) => self.items.insert(
                key.clone(),
                Item {
                    value,
                    revision,
                    lease,
                },
            ),
            None => self.items.remove(&key),
        };
        let old_lease = old.and_then(|it| it.lease).filter(|&it| Some(it) != lease);
        if let Some(holder) = old_lease.and_then(|it| self.leases.get_mut(&it)) {
            holder.keys.remove(&key);
        }
        self.changes.push(
            Change {
                key,
                value,
                revision,
            },
            context,
        );
        Ok(Reply::Revision(revision))
    }

    fn renew(&mut self, id: u64, context: &Context) -> Result<Reply, Reply> {
        let lease = self.leases.get_mut(&id).ok_or(Reply::NoSuchLease(id))?;
        self.ends.remove(&(lease.end, id));
        lease.end = context
            .uptime
            .after(Duration::from_secs(lease.seconds.into()));
        self.ends.insert((lease.end, id));
        Ok(Reply::Lease(id))
    }

    fn revoke(&mut self, id: u64, context: &Context) -> Result<Reply, Reply> {
        let lease = self.leases.remove(&id).ok_or(Reply::NoSuchLease(id))?;
        self.ends.remove(&(lease.end, id));
        for key in lease.keys {
            self.set(key, None, None, context)?;
        }
        Ok(Reply::Revision(self.revisions.last()))
    }

    /// Returns an error if the command is refused.
    fn execute(&mut self, command: Command, context: &Context) -> Result<Reply, Reply> {
        match command {
            Command::Put {
                key,
                value,
                lease,
                if_revision,
            } => {
                self.compare(&key, if_revision)?;
                self.set(key, Some(value), lease, context)
            }
            Command::Delete { key, .. } if !self.items.contains_key(&key) => {
                Err(Reply::Conflict(None))
            }
            Command::Delete { key, if_revision } => {
                self.compare(&key, if_revision)?;
                self.set(key, None, None, context)
            }
            Command::Grant { seconds } => {
                let (id, end) = (self.revisions.next(context), context.uptime);
                let keys = BTreeSet::new();
                self.leases.insert(id, Lease { seconds, end, keys });
                self.renew(id, context)
            }
            Command::Renew(id) => self.renew(id, context),
            Command::Revoke(id) => self.revoke(id, context),
            Command::Lock { key, lease } => match self.items.get(&key) {
                Some(item) if item.lease == Some(lease) => Ok(Reply::Revision(item.revision)),
                Some(item) => Err(Reply::Conflict(Some(item.clone()))),
                None => self.set(key, Some(String::new()), Some(lease), context),
            },
            Command::Expire => {
                while let Some(&(_, id)) = self.ends.first().filter(|it| it.0 <= context.uptime) {
                    self.revoke(id, context)?;
                }
                Ok(Reply::Revision(self.revisions.last()))
            }
        }
    }
}

impl Service for Store {
    type Command = Command;
    type Reply = Reply;

    fn apply(&mut self, command: Command, context: &Context) -> Reply {
        self.execute(command, context).unwrap_or_else(|it| it)
    }

    fn next_uptime_timer(&self) -> Option<(Uptime, Command)> {
        Some((self.ends.first()?.0, Command::Expire))
    }
}

/// A question and a filter are a prefix of keys.
impl Placeable for Store {
    type Question = String;
    type Answer = BTreeMap<String, Item>;

    fn answer(&self, prefix: String) -> Self::Answer {
        let items = self.items.range(prefix.clone()..);
        let items = items.take_while(|it| it.0.starts_with(&prefix));
        items.map(|it| (it.0.clone(), it.1.clone())).collect()
    }
}

impl Feed for Store {
    type Event = Change;
    type Filter = String;

    fn events(&self) -> &dyn EventStore<Change> {
        &self.changes
    }

    fn matches(prefix: &String, change: &Change) -> bool {
        change.key.starts_with(prefix)
    }
}
