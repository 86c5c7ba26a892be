//! An index from user or group names to clients.
use std::collections::{BTreeSet, HashMap};

use super::Name;

/// Maps each name to its clients. A name is removed with its last client.
#[derive(Debug, Default)]
pub(super) struct Index {
    names: HashMap<Name, BTreeSet<u32>>,
    /// The member changes that weren't taken yet; `None` if tracking is off.
    member_changes: Option<Vec<MemberChange>>,
    /// The name changes that weren't taken yet; `None` if tracking is off.
    name_changes: Option<Vec<NameChange>>,
}

/// A name got its first client, or lost its last one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NameChange {
    pub(crate) name: Name,
    /// Whether the name got its first client.
    pub(crate) added: bool,
}

/// A client was added to a name, or removed from it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberChange {
    pub(crate) client: u32,
    pub(crate) name: Name,
    /// Whether the client was added.
    pub(crate) added: bool,
}

impl Index {
    /// Starts recording member changes, for [`Index::take_member_changes`].
    pub(super) fn track_members(&mut self) {
        self.member_changes = Some(Vec::new());
    }

    /// The member changes since the last call, in order.
    pub(super) fn take_member_changes(&mut self) -> Vec<MemberChange> {
        self.member_changes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Starts or stops recording name changes. The existing names are recorded as added.
    pub(super) fn track_names(&mut self, enabled: bool) {
        let existing = self.names.keys().map(|name| NameChange { name: name.clone(), added: true });
        self.name_changes = enabled.then(|| existing.collect());
    }

    /// The name changes since the last call, in order.
    pub(super) fn take_name_changes(&mut self) -> Vec<NameChange> {
        self.name_changes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub(super) fn add(&mut self, name: Name, client: u32) {
        let clients = self.names.entry(name.clone()).or_default();
        let is_first = clients.is_empty();
        if clients.insert(client) {
            self.record_member_change(client, &name, true);
        }
        if is_first {
            self.record_name_change(&name, true);
        }
    }

    pub(super) fn remove(&mut self, name: &Name, client: u32) {
        let Some(clients) = self.names.get_mut(name) else { return };
        let was_member = clients.remove(&client);
        if clients.is_empty() {
            self.names.remove(name);
            self.record_name_change(name, false);
        }
        if was_member {
            self.record_member_change(client, name, false);
        }
    }

    /// Removes a name, and returns the clients that had it.
    pub(super) fn remove_name(&mut self, name: &[u8]) -> BTreeSet<u32> {
        let Some((name, clients)) = self.names.remove_entry(name) else { return BTreeSet::new() };
        for client in &clients {
            self.record_member_change(*client, &name, false);
        }
        self.record_name_change(&name, false);
        clients
    }

    fn record_name_change(&mut self, name: &Name, added: bool) {
        if let Some(changes) = &mut self.name_changes {
            changes.push(NameChange { name: name.clone(), added });
        }
    }

    fn record_member_change(&mut self, client: u32, name: &Name, added: bool) {
        if let Some(changes) = &mut self.member_changes {
            changes.push(MemberChange { client, name: name.clone(), added });
        }
    }

    /// The clients with a name, ordered by ID.
    pub(super) fn clients(&self, name: &[u8]) -> impl Iterator<Item = u32> + use<'_> {
        self.names.get(name).into_iter().flatten().copied()
    }

    /// How many clients have a name.
    pub(super) fn count(&self, name: &[u8]) -> u64 {
        self.names.get(name).map_or(0, |clients| clients.len() as u64)
    }

    /// Returns the allocation of the name that its clients share.
    pub(super) fn intern(&self, name: Name) -> Name {
        self.names.get_key_value(&name).map_or(name, |(interned, _)| interned.clone())
    }

    pub(super) fn names(&self) -> impl ExactSizeIterator<Item = &Name> {
        self.names.keys()
    }
}
