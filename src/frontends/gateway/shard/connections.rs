//! A shard's connections, in a slab whose entries are reused.
use std::sync::Arc;

use slab::Slab;

use super::subscriptions::HubSubscriber;
use crate::connection::{Connection, ConnectionKey};
use crate::dialect::DialectAcceptor;
use crate::session::SubscriptionKind;
use crate::slow_consumers::{self, ScanPage};
use crate::subscriber_list::{LISTED_SUBSCRIBERS_MAX, SubscriberInfo};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::DisconnectCode;

/// The connections of one shard, addressed by generational keys.
#[derive(Debug)]
pub(super) struct Connections<S> {
    /// Connections are boxed. One contiguous block would be copied as it grows, and the allocator would retain the old
    /// blocks.
    pub(super) slab: Slab<Box<Connection<S>>>,
    generation: u32,
}

impl<S> Connections<S> {
    pub(super) fn new() -> Self {
        Self { slab: Slab::new(), generation: 0 }
    }

    /// Adds the connection that `make` builds for the new key.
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

    /// Returns a connection unless it is closing.
    pub(super) fn get_open(&mut self, key: ConnectionKey) -> Option<&mut Connection<S>> {
        self.get_mut(key).filter(|connection| !connection.closing)
    }

    /// Returns a connection if its commands still run.
    pub(super) fn get_running(&mut self, key: ConnectionKey) -> Option<&mut Connection<S>> {
        self.get_mut(key).filter(|connection| !connection.closing || connection.is_migrating)
    }

    pub(super) fn remove(&mut self, key: ConnectionKey) -> Option<Box<Connection<S>>> {
        self.get_mut(key)?;
        self.slab.try_remove(key.index)
    }

    /// The keys of the connections that match a predicate.
    pub(super) fn keys(&self, predicate: impl Fn(&Connection<S>) -> bool) -> Vec<ConnectionKey> {
        self.slab.iter().filter(|(_, it)| predicate(it)).map(|(_, it)| it.key).collect()
    }

    /// The keys of the subscribers whose subscription kind matches a predicate.
    pub(super) fn subscriber_keys(
        &self,
        subscribers: &[(usize, HubSubscriber)],
        matching: impl Fn(SubscriptionKind) -> bool,
    ) -> Vec<ConnectionKey> {
        let matching = subscribers.iter().filter(|(_, subscriber)| matching(subscriber.kind));
        matching.filter_map(|(index, _)| Some(self.slab.get(*index)?.key)).collect()
    }

    /// The size of the replies in a client's backlog, in bytes.
    pub(super) fn reply_bytes(&mut self, key: ConnectionKey) -> usize {
        self.get_mut(key).map_or(0, |connection| connection.backlog.reply_bytes())
    }

    /// Switches clients of other protocols to the reloaded configuration of their dialect. Returns the connections that
    /// must be closed instead, with the code and the reason.
    pub(super) fn reload_dialects(
        &mut self,
        dialects: Option<&dyn DialectAcceptor>,
    ) -> Vec<(ConnectionKey, DisconnectCode, &'static str)> {
        let mut to_close = Vec::new();
        for (_, connection) in &mut self.slab {
            let key = connection.key;
            let Some(dialect) = &mut connection.session.dialect else { continue };
            match dialects.and_then(|dialects| dialects.dialect(dialect.id())) {
                Some(reloaded) if reloaded.prefixes() == dialect.prefixes() => {
                    Arc::make_mut(dialect).dialect = reloaded;
                }
                Some(_) => {
                    to_close.push((key, DisconnectCode::ForceReconnect, "the app has changed"))
                }
                None => {
                    to_close.push((key, DisconnectCode::PermissionDenied, "the app was removed"))
                }
            }
        }
        to_close
    }

    /// Scans a range of the connections for slow consumers.
    pub(super) fn find_slow_consumers(&self, from: usize) -> ScanPage {
        slow_consumers::scan(from, self.slab.capacity(), |index| {
            let Connection { session, backlog, stalled, .. } = &**self.slab.get(index)?;
            Some((&session.info.user, session.info.client, backlog.bytes(), *stalled))
        })
    }

    /// Lists a limited number of a channel's subscribers.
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
