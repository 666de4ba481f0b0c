//! The comparison of the name in the settings with the name under which the cluster knows this
//! replica.
//!
//! With two different names, the host could not replace a lost directory. The cluster takes over
//! the new name if the host has had none, or if it is the only member. Otherwise the host stops.
//! It stores a name that cannot change, so that a start under another one contacts no host.

use super::{MemberChanges, OwnRequest};
use crate::group::{Groups, GroupsView};
use crate::membership::{FIRST_GROUP, Member, NamesChange};
use crate::storage::{Storage, Written};
use crate::transport::Transport;

#[derive(PartialEq)]
pub(super) enum Naming {
    Unchecked,
    Changing,
    Correct,
}

impl MemberChanges {
    /// Stores the name of this host when the cluster gets a second member, and forgets it when the
    /// host is alone again.
    pub(crate) fn store_name(&self, groups: &GroupsView, storage: &mut Storage) {
        let Some(first) = groups.first().filter(|_| self.naming == Naming::Correct) else {
            return;
        };
        let (me, members) = (first.replica(), first.members());
        let lists = [members.incoming(), members.outgoing(), members.learners()];
        let is_fixed = lists.into_iter().flatten().any(|&it| it != me);
        if is_fixed != storage.metadata.fixed_name.is_some() {
            let name = first.name(me).filter(|it| is_fixed && !it.is_empty());
            if name != storage.metadata.fixed_name {
                storage.metadata.fixed_name = name;
                storage.store_metadata(Written::Nothing);
            }
        }
    }

    /// Compares the configured name of this host with the one that the cluster has recorded, and
    /// begins a rename where that is allowed. Returns an error message if the names conflict, so
    /// that the host has to stop.
    pub(crate) fn check_name(
        &mut self,
        configured: Option<&String>,
        groups: &mut Groups,
        transport: &Transport,
    ) -> Option<String> {
        if self.naming == Naming::Correct {
            return None;
        }
        // Earlier entries may contain an earlier name.
        let first = groups.get(FIRST_GROUP).filter(|first| first.is_current())?;
        let me = first.replica();
        if !first.takes_part(me) {
            return None;
        }
        let old = first.name(me)?;
        let wanted = groups.wanted();
        let address = transport
            .address(first.member_host())
            .cloned()
            .unwrap_or_default();
        let name = configured
            .unwrap_or(if old.is_empty() { &address } else { &old })
            .clone();
        let is_taken = first.voters().any(|(voter, _)| voter == name);
        // The wanted members already contain the new name in place of the old one.
        let has_begun = wanted.stays(&name) && !wanted.stays(&old);
        let is_alone = first.members().members().len() == 1;
        let first = groups.get_mut(FIRST_GROUP)?;
        if name == old {
            self.naming = Naming::Correct;
        } else if self.naming == Naming::Changing {
            // Only a leader can record its name.
            first.ask_to_lead();
        } else if !is_taken && (old.is_empty() || is_alone || has_begun) {
            self.naming = Naming::Changing;
            let (add, remove) = (Some(name.clone()), Some(old));
            // The replica records the new name as soon as it leads. The request changes the list of
            // wanted members.
            first.rename(Member { name, address });
            self.request(OwnRequest::Change(NamesChange { add, remove }, None));
        } else {
            return Some(format!(
                "the cluster knows this directory under the name \"{old}\", but the host was started as \"{name}\". Use the old \
                 name. To rename a member, start a host with an empty directory, and let it replace this one"
            ));
        }
        None
    }
}
