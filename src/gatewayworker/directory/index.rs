//! The clients by a name: that of their user, or that of a group.
use std::collections::{BTreeSet, HashMap};

use super::Name;

/// See the module. No name is without clients.
#[derive(Debug, Default)]
pub(super) struct Index {
    names: HashMap<Name, BTreeSet<u32>>,
    /// The changes since the last look; `None` if nobody looks.
    member_changes: Option<Vec<MemberChange>>,
    /// The names that came or went since the last look; `None` if nobody looks.
    name_changes: Option<Vec<NameChange>>,
}

/// A name that has got its first client, or has lost its last one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::gatewayworker) struct NameChange {
    pub(in crate::gatewayworker) name: Name,
    /// Whether it has clients now.
    pub(in crate::gatewayworker) added: bool,
}

/// A client has got a name, or has it no more.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::gatewayworker) struct MemberChange {
    pub(in crate::gatewayworker) client: u32,
    pub(in crate::gatewayworker) name: Name,
    /// Whether the client has it now.
    pub(in crate::gatewayworker) added: bool,
}

impl Index {
    /// Notes all changes from now on, for [`Index::take_member_changes`].
    pub(super) fn track_members(&mut self) {
        self.member_changes = Some(Vec::new());
    }

    /// The changes since the last call, in order.
    pub(super) fn take_member_changes(&mut self) -> Vec<MemberChange> {
        self.member_changes.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Notes which names come and go from now on, beginning with those that are here. With `false`, no more.
    pub(super) fn track_names(&mut self, enabled: bool) {
        let existing = self.names.keys().map(|name| NameChange { name: name.clone(), added: true });
        self.name_changes = enabled.then(|| existing.collect());
    }

    /// The names that came or went since the last call, in order.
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

    /// The clients with a name, in the order of their numbers.
    pub(super) fn clients(&self, name: &[u8]) -> impl Iterator<Item = u32> + use<'_> {
        self.names.get(name).into_iter().flatten().copied()
    }

    /// How many clients have a name.
    pub(super) fn count(&self, name: &[u8]) -> u64 {
        self.names.get(name).map_or(0, |clients| clients.len() as u64)
    }

    /// The name as its clients share it.
    pub(super) fn intern(&self, name: Name) -> Name {
        self.names.get_key_value(&name).map_or(name, |(interned, _)| interned.clone())
    }

    pub(super) fn names(&self) -> impl ExactSizeIterator<Item = &Name> {
        self.names.keys()
    }
}
