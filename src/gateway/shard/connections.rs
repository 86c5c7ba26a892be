//! All connections of a shard, each in a place that a later one may have again.
use slab::Slab;

use super::subscriptions::HubSubscriber;
use crate::gateway::connection::{Connection, ConnectionKey};
use crate::gateway::dialect::DialectAcceptor;
use crate::gateway::session::SubscriptionKind;
use crate::gateway::slow_consumers::{self, ScanPage};
use crate::gateway::subscriber_list::{LISTED_SUBSCRIBERS_MAX, SubscriberInfo};
use crate::protocol::channel::Channel;

/// See the module.
#[derive(Debug)]
pub(super) struct Connections<S> {
    /// Each in a box. One block for all would be copied as it grows, and the allocator keeps the old copies.
    pub(super) slab: Slab<Box<Connection<S>>>,
    generation: u32,
}

impl<S> Connections<S> {
    pub(super) fn new() -> Self {
        Self { slab: Slab::new(), generation: 0 }
    }

    /// Adds a connection, which is made for its key.
    pub(super) fn insert(
        &mut self,
        make: impl FnOnce(ConnectionKey) -> Connection<S>,
    ) -> &mut Connection<S> {
        self.generation = self.generation.wrapping_add(1);
        let entry = self.slab.vacant_entry();
        let key = ConnectionKey { index: entry.key(), generation: self.generation };
        entry.insert(Box::new(make(key)))
    }

    pub(super) fn get_mut(&mut self, key: ConnectionKey) -> Option<&mut Connection<S>> {
        self.slab.get_mut(key.index).map(Box::as_mut).filter(|connection| connection.key == key)
    }

    /// A connection that isn't closing.
    pub(super) fn get_open(&mut self, key: ConnectionKey) -> Option<&mut Connection<S>> {
        self.get_mut(key).filter(|connection| !connection.closing)
    }

    pub(super) fn remove(&mut self, key: ConnectionKey) -> Option<Box<Connection<S>>> {
        self.get_mut(key)?;
        self.slab.try_remove(key.index)
    }

    /// The keys of the connections for which `wanted` is true.
    pub(super) fn keys(&self, predicate: impl Fn(&Connection<S>) -> bool) -> Vec<ConnectionKey> {
        self.slab.iter().filter(|(_, it)| predicate(it)).map(|(_, it)| it.key).collect()
    }

    /// The keys of those subscribers whose subscriptions are of a wanted kind.
    pub(super) fn subscriber_keys(
        &self,
        subscribers: &[(usize, HubSubscriber)],
        matching: impl Fn(SubscriptionKind) -> bool,
    ) -> Vec<ConnectionKey> {
        let matching = subscribers.iter().filter(|(_, subscriber)| matching(subscriber.kind));
        matching.filter_map(|(index, _)| Some(self.slab.get(*index)?.key)).collect()
    }

    /// Bytes of answers that wait for a client.
    pub(super) fn reply_bytes(&mut self, key: ConnectionKey) -> usize {
        self.get_mut(key).map_or(0, |connection| connection.backlog.reply_bytes())
    }

    /// Lets clients that speak other protocols go by other rules.
    pub(super) fn reload_dialects(&mut self, dialects: Option<&dyn DialectAcceptor>) {
        let Some(dialects) = dialects else { return };
        for session in self.slab.iter_mut().map(|(_, connection)| &mut connection.session) {
            let reloaded = session.dialect.as_ref().and_then(|it| dialects.dialect(it.id()));
            if reloaded.is_some() {
                session.dialect = reloaded;
            }
        }
    }

    /// Looks for clients that read slowly, among a part of the connections.
    pub(super) fn find_slow_consumers(&self, from: usize) -> ScanPage {
        slow_consumers::scan(from, self.slab.capacity(), |index| {
            let Connection { session, backlog, stalled: stuck, .. } = &**self.slab.get(index)?;
            Some((&session.info.user, session.info.client, backlog.bytes(), *stuck))
        })
    }

    /// Describes some of the subscribers of a channel.
    pub(super) fn list_subscribers(
        &self,
        channel: &Channel,
        subscribers: &[(usize, HubSubscriber)],
    ) -> Vec<SubscriberInfo> {
        let listed = subscribers.iter().take(LISTED_SUBSCRIBERS_MAX).filter_map(|(index, _)| {
            let session = &self.slab.get(*index)?.session;
            let info = session.subscriptions.info_in(channel, &session.info);
            Some(SubscriberInfo { client: info.client, user: info.user })
        });
        listed.collect()
    }
}
