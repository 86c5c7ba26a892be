//! The audience of one channel: the gateways that want it, and the clients that are present. Clients and
//! users are counted as they come and go, so their number is known at once, however many there are.
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Gateways, PRESENT_BYTES_MAX, PRESENT_MAX, PresenceChange};
use crate::protocol::channel::Channel;
use crate::protocol::ids::{ClientId, Incarnation};
use crate::protocol::message::ClientInfo;
use crate::small_map::SmallMap;

/// Most clients of a channel that are counted though presence has no room to show them.
const UNSHOWN_MAX: usize = 1_000_000;

/// Bytes that a client takes in memory beside what it tells of itself.
const CLIENT_BYTES: usize = 192;

/// See the module.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct ChannelAudience {
    /// Gateways with subscribers, sorted by incarnation.
    pub gateways: Gateways,
    /// Whether subscribers are told of clients that come and leave.
    pub join_leave: bool,
    /// `None` if no client is present, as in all inboxes and in channels without presence.
    clients: Option<Box<ChannelClients>>,
}

// Each idle client has one for its inbox.
const _: () = assert!(size_of::<ChannelAudience>() <= size_of::<Gateways>() + 16);

#[derive(Clone, PartialEq, Debug, Default)]
struct ChannelClients {
    present: SmallMap<ClientId, Box<(Incarnation, ClientInfo)>>,
    present_bytes: usize,
    /// Clients for which presence had no room, with their gateways and users.
    unshown: BTreeMap<ClientId, (Incarnation, Arc<str>)>,
    /// How many clients each user has here, shown or not.
    users: SmallMap<Arc<str>, u32>,
}

/// How many clients and users are in a channel, with those that presence doesn't show.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Crowd {
    /// Connections.
    pub clients: u64,
    /// Different users.
    pub users: u64,
}

impl ChannelClients {
    fn remove(&mut self, client: ClientId) -> Option<ClientInfo> {
        let Some(present) = self.present.remove(&client) else {
            let (_, user) = self.unshown.remove(&client)?;
            self.uncount(&user);
            return None;
        };
        let (_, info) = *present;
        self.present_bytes -= info.bytes();
        self.uncount(&info.user);
        Some(info)
    }

    fn uncount(&mut self, user: &str) {
        let Some(clients) = self.users.get_mut(user) else { return };
        *clients -= 1;
        if *clients == 0 {
            self.users.remove(user);
        }
    }
}

impl ChannelAudience {
    /// Adds a client that isn't here yet. Returns whether presence has room to show it.
    pub(super) fn add(&mut self, gateway: Incarnation, info: ClientInfo) -> bool {
        let all = self.clients.get_or_insert_default();
        let fits = all.present.len() < PRESENT_MAX
            && all.present_bytes + info.bytes() <= PRESENT_BYTES_MAX;
        if !fits && all.unshown.len() >= UNSHOWN_MAX {
            return false;
        }
        *all.users.get_or_default(info.user.clone()) += 1;
        if fits {
            all.present_bytes += info.bytes();
            all.present.insert(info.client, Box::new((gateway, info)));
        } else {
            all.unshown.insert(info.client, (gateway, info.user));
        }
        fits
    }

    /// Removes a client. Returns it if presence showed it.
    pub(super) fn remove(&mut self, client: ClientId) -> Option<ClientInfo> {
        let shown = self.clients.as_mut()?.remove(client);
        self.clients.take_if(|all| all.users.is_empty());
        shown
    }

    /// About the bytes that the clients take in memory.
    pub(super) fn bytes(&self) -> usize {
        let Some(all) = &self.clients else { return 0 };
        all.present_bytes + (all.present.len() + all.unshown.len()) * CLIENT_BYTES
    }

    /// How many clients and users are here.
    pub fn crowd(&self) -> Crowd {
        let Some(all) = &self.clients else { return Crowd::default() };
        let clients = all.present.len() + all.unshown.len();
        Crowd { clients: clients as u64, users: all.users.len() as u64 }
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
    pub(super) fn is_full(&self) -> bool {
        let Some(all) = &self.clients else { return false };
        all.present.len() >= PRESENT_MAX / 10 * 9 || all.present_bytes >= PRESENT_BYTES_MAX / 10 * 9
    }

    /// Whether a client is here through this gateway.
    pub(super) fn is_at(&self, client: ClientId, gateway: Incarnation) -> bool {
        let Some(all) = &self.clients else { return false };
        all.present.get(&client).is_some_and(|present| present.0 == gateway)
            || all.unshown.get(&client).is_some_and(|(at, _)| *at == gateway)
    }

    /// The clients of a gateway that presence shows, in order.
    pub(super) fn shown_of(&self, gateway: Incarnation) -> impl Iterator<Item = ClientId> {
        let all = self.clients.iter().flat_map(|all| &all.present);
        all.filter(move |(_, present)| present.0 == gateway).map(|(client, _)| *client)
    }

    /// The clients of a gateway for which presence has no room, in order.
    pub(super) fn unshown_of(&self, gateway: Incarnation) -> impl Iterator<Item = ClientId> {
        let all = self.clients.iter().flat_map(|all| &all.unshown);
        all.filter(move |(_, (at, _))| *at == gateway).map(|(client, _)| *client)
    }

    /// A client that came or left, and the gateways that are told of it.
    pub(super) fn change(&self, channel: &Channel, info: ClientInfo) -> PresenceChange {
        PresenceChange { channel: channel.clone(), gateways: self.gateways.clone(), info }
    }
}
