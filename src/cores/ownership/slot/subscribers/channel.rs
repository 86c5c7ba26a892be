//! The audience of one channel: the gateways that want it, and the clients that are present. Clients and
//! users are counted as they come and go, so their number is known at once, however many there are.
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Gateways, PRESENCE_BYTES_MAX, PRESENCE_CLIENTS_MAX, PresenceChange};
use crate::protocol::channel::Channel;
use crate::protocol::ids::{ClientId, Incarnation};
use crate::protocol::message::ClientInfo;
use crate::small_map::SmallMap;

/// Most clients of a channel that are counted though presence has no room to show them.
const UNLISTED_MAX: usize = 1_000_000;

/// Bytes that a client takes in memory beside what it tells of itself.
const CLIENT_OVERHEAD_BYTES: usize = 192;

/// See the module.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ChannelSubscribers {
    /// Gateways with subscribers, sorted by incarnation.
    pub gateways: Gateways,
    /// Whether subscribers are told of clients that come and leave.
    pub join_leave: bool,
    /// `None` if no client is present, as in all inboxes and in channels without presence.
    clients: Option<Box<ChannelClients>>,
}

// Each idle client has one for its inbox.
const _: () = assert!(size_of::<ChannelSubscribers>() <= size_of::<Gateways>() + 16);

#[derive(Clone, PartialEq, Debug, Default)]
struct ChannelClients {
    present: SmallMap<ClientId, Box<(Incarnation, ClientInfo)>>,
    present_bytes: usize,
    /// Clients for which presence had no room, with their gateways and users.
    unlisted: BTreeMap<ClientId, (Incarnation, Arc<str>)>,
    /// How many clients each user has here, shown or not.
    users: SmallMap<Arc<str>, u32>,
}

/// How many clients and users are in a channel, with those that presence doesn't show.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct PresenceStats {
    /// Connections.
    pub clients: u64,
    /// Different users.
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
    /// Adds a client that isn't here yet. Returns whether presence has room to show it.
    pub(super) fn add(&mut self, gateway: Incarnation, info: ClientInfo) -> bool {
        let all = self.clients.get_or_insert_default();
        let fits = all.present.len() < PRESENCE_CLIENTS_MAX
            && all.present_bytes + info.size_bytes() <= PRESENCE_BYTES_MAX;
        if !fits && all.unlisted.len() >= UNLISTED_MAX {
            return false;
        }
        *all.users.get_or_default(info.user.clone()) += 1;
        if fits {
            all.present_bytes += info.size_bytes();
            all.present.insert(info.client, Box::new((gateway, info)));
        } else {
            all.unlisted.insert(info.client, (gateway, info.user));
        }
        fits
    }

    /// Removes a client. Returns it if presence showed it.
    pub(super) fn remove(&mut self, client: ClientId) -> Option<ClientInfo> {
        let listed = self.clients.as_mut()?.remove(client);
        self.clients.take_if(|all| all.users.is_empty());
        listed
    }

    /// About the bytes that the clients take in memory.
    pub(super) fn bytes(&self) -> usize {
        let Some(all) = &self.clients else { return 0 };
        all.present_bytes + (all.present.len() + all.unlisted.len()) * CLIENT_OVERHEAD_BYTES
    }

    /// How many clients and users are here.
    pub fn presence_stats(&self) -> PresenceStats {
        let Some(all) = &self.clients else { return PresenceStats::default() };
        let clients = all.present.len() + all.unlisted.len();
        PresenceStats { clients: clients as u64, users: all.users.len() as u64 }
    }

    /// The users who are here, shown or not. Clients without a user count as one.
    pub(super) fn users(&self) -> impl Iterator<Item = &str> {
        self.clients.iter().flat_map(|all| all.users.keys()).map(|user| &**user)
    }

    /// Whether a user has a client here.
    pub(super) fn has_user(&self, user: &str) -> bool {
        self.clients.as_ref().is_some_and(|all| all.users.get(user).is_some())
    }

    /// The clients that presence shows.
    pub fn present(&self) -> impl Iterator<Item = &ClientInfo> {
        self.clients.iter().flat_map(|all| all.present.values()).map(|present| &present.1)
    }

    /// Whether presence is so full that it isn't worth it to tell everything again.
    pub(super) fn is_nearly_full(&self) -> bool {
        let Some(all) = &self.clients else { return false };
        all.present.len() >= PRESENCE_CLIENTS_MAX / 10 * 9
            || all.present_bytes >= PRESENCE_BYTES_MAX / 10 * 9
    }

    /// Whether a client is here through this gateway.
    pub(super) fn has_client(&self, client: ClientId, gateway: Incarnation) -> bool {
        let Some(all) = &self.clients else { return false };
        all.present.get(&client).is_some_and(|present| present.0 == gateway)
            || all
                .unlisted
                .get(&client)
                .is_some_and(|(client_gateway, _)| *client_gateway == gateway)
    }

    /// The clients of a gateway that presence shows, in order.
    pub(super) fn listed_of(&self, gateway: Incarnation) -> impl Iterator<Item = ClientId> {
        let all = self.clients.iter().flat_map(|all| &all.present);
        all.filter(move |(_, present)| present.0 == gateway).map(|(client, _)| *client)
    }

    /// The clients of a gateway for which presence has no room, in order.
    pub(super) fn unlisted_of(&self, gateway: Incarnation) -> impl Iterator<Item = ClientId> {
        let all = self.clients.iter().flat_map(|all| &all.unlisted);
        all.filter(move |(_, (client_gateway, _))| *client_gateway == gateway)
            .map(|(client, _)| *client)
    }

    /// A client that came or left, and the gateways that are told of it.
    pub(super) fn presence_change(&self, channel: &Channel, info: ClientInfo) -> PresenceChange {
        PresenceChange { channel: channel.clone(), gateways: self.gateways.clone(), info }
    }
}
