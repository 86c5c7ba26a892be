//! All connections of a shard, each in a place that a later one may have again.
use slab::Slab;

use super::subscriptions::HubSubscriber;
use crate::gateway::attendance::{ATTENDEES_MAX, Attendee};
use crate::gateway::connection::{Connection, ConnectionKey};
use crate::gateway::dialect::Reception;
use crate::gateway::laggards::{self, Looked};
use crate::gateway::session::Kind;
use crate::protocol::channel::Channel;

/// See the module.
#[derive(Debug)]
pub(super) struct Connections<S> {
    /// Each in a box. One block for all would be copied as it grows, and the allocator keeps the old copies.
    pub(super) places: Slab<Box<Connection<S>>>,
    generation: u32,
}

impl<S> Connections<S> {
    pub(super) fn new() -> Self {
        Self { places: Slab::new(), generation: 0 }
    }

    /// Adds a connection, which is made for its key.
    pub(super) fn insert(
        &mut self,
        make: impl FnOnce(ConnectionKey) -> Connection<S>,
    ) -> &mut Connection<S> {
        self.generation = self.generation.wrapping_add(1);
        let place = self.places.vacant_entry();
        let key = ConnectionKey { index: place.key(), generation: self.generation };
        place.insert(Box::new(make(key)))
    }

    pub(super) fn get_mut(&mut self, key: ConnectionKey) -> Option<&mut Connection<S>> {
        self.places.get_mut(key.index).map(Box::as_mut).filter(|connection| connection.key == key)
    }

    /// A connection that isn't closing.
    pub(super) fn open(&mut self, key: ConnectionKey) -> Option<&mut Connection<S>> {
        self.get_mut(key).filter(|connection| !connection.closing)
    }

    pub(super) fn remove(&mut self, key: ConnectionKey) -> Option<Box<Connection<S>>> {
        self.get_mut(key)?;
        self.places.try_remove(key.index)
    }

    /// The keys of the connections for which `wanted` is true.
    pub(super) fn keys(&self, wanted: impl Fn(&Connection<S>) -> bool) -> Vec<ConnectionKey> {
        self.places.iter().filter(|(_, it)| wanted(it)).map(|(_, it)| it.key).collect()
    }

    /// The keys of those subscribers whose subscriptions are of a wanted kind.
    pub(super) fn keys_of(
        &self,
        subscribers: &[(usize, HubSubscriber)],
        wanted: impl Fn(Kind) -> bool,
    ) -> Vec<ConnectionKey> {
        let wanted = subscribers.iter().filter(|(_, subscriber)| wanted(subscriber.kind));
        wanted.filter_map(|(place, _)| Some(self.places.get(*place)?.key)).collect()
    }

    /// Bytes of answers that wait for a client.
    pub(super) fn answer_bytes(&mut self, key: ConnectionKey) -> usize {
        self.get_mut(key).map_or(0, |connection| connection.backlog.answer_bytes())
    }

    /// Lets clients that speak other protocols go by other rules.
    pub(super) fn follow(&mut self, reception: Option<&dyn Reception>) {
        let Some(reception) = reception else { return };
        for session in self.places.iter_mut().map(|(_, connection)| &mut connection.session) {
            let newer = session.dialect.as_ref().and_then(|it| reception.dialect(it.id()));
            if newer.is_some() {
                session.dialect = newer;
            }
        }
    }

    /// Looks for clients that read slowly, among a part of the connections.
    pub(super) fn laggards(&self, from: usize) -> Looked {
        laggards::look(from, self.places.capacity(), |place| {
            let Connection { session, backlog, stuck, .. } = &**self.places.get(place)?;
            Some((&session.info.user, session.info.client, backlog.bytes(), *stuck))
        })
    }

    /// Describes some of the subscribers of a channel.
    pub(super) fn attendees(
        &self,
        channel: &Channel,
        subscribers: &[(usize, HubSubscriber)],
    ) -> Vec<Attendee> {
        let listed = subscribers.iter().take(ATTENDEES_MAX).filter_map(|(place, _)| {
            let session = &self.places.get(*place)?.session;
            let info = session.subscriptions.info_in(channel, &session.info);
            Some(Attendee { client: info.client, user: info.user })
        });
        listed.collect()
    }
}
