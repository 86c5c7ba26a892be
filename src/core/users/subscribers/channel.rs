//! The subscribers of one channel: the requesters, and the clients that are present. Clients and users are counted as
//! they join and leave, so reading the counts takes constant time.
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{PRESENCE_BYTES_MAX, PRESENCE_CLIENTS_MAX, PresenceChange, RequesterNodes};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::{ClientId, Incarnation};
use orbweb_protocol::message::ClientInfo;
use orbweb_protocol::small_map::SmallMap;

/// The maximum number of clients per channel that are counted but not listed, because presence is full.
const UNLISTED_MAX: usize = 1_000_000;

/// The memory that a client uses in addition to its client info, in bytes.
const CLIENT_OVERHEAD_BYTES: usize = 192;

/// The requesters and the presence of one channel.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ChannelSubscribers {
    /// Requesters with subscribers, sorted by incarnation.
    pub requesters: RequesterNodes,
    /// Whether subscribers get join and leave events.
    pub join_leave: bool,
    /// `None` if no client is present, as in all inboxes and in channels without presence.
    clients: Option<Box<ChannelClients>>,
}

// Keep this type small: each idle client has one for its inbox.
const _: () = assert!(size_of::<ChannelSubscribers>() <= size_of::<RequesterNodes>() + 16);

/// The clients in a channel: those that presence lists, and those that are only counted.
#[derive(Clone, PartialEq, Debug, Default)]
struct ChannelClients {
    present: SmallMap<ClientId, Box<(Incarnation, ClientInfo)>>,
    present_bytes: usize,
    /// The fingerprint of the clients in `present`.
    present_digest: u64,
    /// Clients that didn't fit into presence, with their requesters and users.
    unlisted: BTreeMap<ClientId, (Incarnation, Arc<str>)>,
    /// The number of clients of each user, listed or not.
    users: SmallMap<Arc<str>, u32>,
}

/// How many clients and users are in a channel, including those that presence doesn't list.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PresenceStats {
    /// Connections.
    pub clients: u64,
    /// Distinct users.
    pub users: u64,
}

impl ChannelClients {
    fn remove(&mut self, client: ClientId) -> Option<ClientInfo> {
        let Some(present) = self.present.remove(&client) else {
            let (_, user) = self.unlisted.remove(&client)?;
            self.decrement_user(&user);
            return None;
        };
        let (_, info) = *present;
        self.present_bytes -= info.size_bytes();
        self.present_digest = self.present_digest.wrapping_sub(info.digest());
        self.decrement_user(&info.user);
        Some(info)
    }

    fn decrement_user(&mut self, user: &str) {
        let Some(clients) = self.users.get_mut(user) else { return };
        *clients -= 1;
        if *clients == 0 {
            self.users.remove(user);
        }
    }
}

impl ChannelSubscribers {
    /// Adds a client that isn't in the channel yet. Returns whether presence has the capacity to list it.
    pub(super) fn add(&mut self, requester: Incarnation, info: ClientInfo) -> bool {
        let all = self.clients.get_or_insert_default();
        let fits = all.present.len() < PRESENCE_CLIENTS_MAX
            && all.present_bytes + info.size_bytes() <= PRESENCE_BYTES_MAX;
        if !fits && all.unlisted.len() >= UNLISTED_MAX {
            return false;
        }
        *all.users.get_or_default(info.user.clone()) += 1;
        if fits {
            all.present_bytes += info.size_bytes();
            all.present_digest = all.present_digest.wrapping_add(info.digest());
            all.present.insert(info.client, Box::new((requester, info)));
        } else {
            all.unlisted.insert(info.client, (requester, info.user));
        }
        fits
    }

    /// Removes a client. Returns its info if presence listed it.
    pub(super) fn remove(&mut self, client: ClientId) -> Option<ClientInfo> {
        let listed = self.clients.as_mut()?.remove(client);
        self.clients.take_if(|all| all.users.is_empty());
        listed
    }

    /// The approximate memory usage of the clients, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let Some(all) = &self.clients else { return 0 };
        all.present_bytes + (all.present.len() + all.unlisted.len()) * CLIENT_OVERHEAD_BYTES
    }

    /// How many clients and users are in the channel.
    pub fn presence_stats(&self) -> PresenceStats {
        let Some(all) = &self.clients else { return PresenceStats::default() };
        let clients = all.present.len() + all.unlisted.len();
        PresenceStats { clients: clients as u64, users: all.users.len() as u64 }
    }

    /// The users in the channel, listed or not. All anonymous clients count as one user.
    pub(super) fn users(&self) -> impl Iterator<Item = &str> {
        self.clients.iter().flat_map(|all| all.users.keys()).map(|user| &**user)
    }

    /// Whether a user has a client in the channel.
    pub(super) fn has_user(&self, user: &str) -> bool {
        self.clients.as_ref().is_some_and(|all| all.users.get(user).is_some())
    }

    /// The clients that presence lists.
    pub fn present(&self) -> impl Iterator<Item = &ClientInfo> {
        self.clients.iter().flat_map(|all| all.present.values()).map(|present| &present.1)
    }

    /// The fingerprint of the clients that presence lists.
    pub(super) fn present_digest(&self) -> u64 {
        self.clients.as_ref().map_or(0, |all| all.present_digest)
    }

    /// Whether presence is so full that resending the interest isn't worthwhile.
    pub(super) fn is_nearly_full(&self) -> bool {
        let Some(all) = &self.clients else { return false };
        all.present.len() >= PRESENCE_CLIENTS_MAX / 10 * 9
            || all.present_bytes >= PRESENCE_BYTES_MAX / 10 * 9
    }

    /// Whether a client is in the channel through this requester.
    pub(super) fn has_client(&self, client: ClientId, requester: Incarnation) -> bool {
        let Some(all) = &self.clients else { return false };
        all.present.get(&client).is_some_and(|present| present.0 == requester)
            || all
                .unlisted
                .get(&client)
                .is_some_and(|(client_requester, _)| *client_requester == requester)
    }

    /// The clients of a requester that presence lists, in order.
    pub(super) fn listed_of(&self, requester: Incarnation) -> impl Iterator<Item = ClientId> {
        let all = self.clients.iter().flat_map(|all| &all.present);
        all.filter(move |(_, present)| present.0 == requester).map(|(client, _)| *client)
    }

    /// The clients of a requester that didn't fit into presence, in order.
    pub(super) fn unlisted_of(&self, requester: Incarnation) -> impl Iterator<Item = ClientId> {
        let all = self.clients.iter().flat_map(|all| &all.unlisted);
        all.filter(move |(_, (client_requester, _))| *client_requester == requester)
            .map(|(client, _)| *client)
    }

    /// A join or leave of a client, with the requesters to notify.
    pub(super) fn presence_change(&self, channel: &Channel, info: ClientInfo) -> PresenceChange {
        PresenceChange { channel: channel.clone(), requesters: self.requesters.clone(), info }
    }
}
