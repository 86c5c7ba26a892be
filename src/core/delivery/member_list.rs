//! The members of a channel with join and leave events, as this node's subscribers know them.
//!
//! Every join, leave and presence response for the channel passes through its list, and every change of the list
//! becomes an event. So a client that reads the presence once and then applies the events has this list. The router
//! keeps it equal to the owner's.
use std::collections::{BTreeSet, VecDeque};

use crate::event::{DeliveryBody, TICK_MS};
use crate::router::QUERY_TIMEOUT_MS;
use orbweb_protocol::ids::ClientId;
use orbweb_protocol::message::{ClientInfo, PRESENCE_CLIENTS_MAX};
use orbweb_protocol::small_map::SmallMap;
use orbweb_protocol::time::Millis;

/// The pushes that the events of one channel may cause per tick: one for each event and local subscriber.
const PUSHES_PER_TICK: usize = 500_000;
/// The events of one channel per tick. They take a fraction of a client's backlog.
const EVENTS_PER_TICK: usize = 1_000;
/// Events beyond this number are delivered at once. Replacing a full list twice fits.
const QUEUED_EVENTS_MAX: usize = 4 * PRESENCE_CLIENTS_MAX;
/// The memory of a client or an event besides its info. Trees and vectors are at least half full.
const ENTRY_BYTES: usize = 2 * size_of::<(ClientId, ClientInfo)>();

/// The members of one channel, and the events that its subscribers haven't got yet.
#[derive(Debug, Default)]
pub struct MemberList {
    clients: SmallMap<ClientId, ClientInfo>,
    digest: u64,
    /// The memory of `clients` and `events`.
    bytes: usize,
    /// Whether the list has ever agreed with an owner. Before that, it only has the clients that joined since the first
    /// local subscription.
    is_synced: bool,
    /// The clients of the latest joins and leaves, oldest first.
    recent: VecDeque<(Millis, ClientId)>,
    events: VecDeque<MemberEvent>,
    /// The start of the current tick's budget, and the events that were delivered since.
    budget: (Millis, usize),
}

#[derive(Debug)]
struct MemberEvent {
    info: ClientInfo,
    joined: bool,
}

impl MemberList {
    /// Applies a join or a leave from an owner.
    pub fn record(&mut self, info: ClientInfo, joined: bool, now: Millis) {
        self.prune(now);
        self.recent.push_back((now, info.client));
        if joined {
            self.insert(info);
        } else if !self.remove(info.client) && !self.is_synced {
            self.queue(info, false);
        }
    }

    /// Replaces the list with an owner's response. `sent_at` is set if the response may be older than the events that
    /// have arrived since then. The clients of those events keep their state.
    pub fn sync(&mut self, present: &[ClientInfo], sent_at: Option<Millis>, now: Millis) {
        let newer =
            self.recent.iter().filter(|(at, _)| sent_at.is_some_and(|sent_at| *at >= sent_at));
        let newer: BTreeSet<ClientId> = newer.map(|(_, client)| *client).collect();
        let listed: BTreeSet<ClientId> = present.iter().map(|info| info.client).collect();
        let left = self.clients.keys().filter(|it| !listed.contains(it) && !newer.contains(it));
        for client in left.copied().collect::<Vec<_>>() {
            self.remove(client);
        }
        // The first response has the clients that were present before the local subscribers. They haven't joined, unless
        // a queued leave says that they were gone.
        let queued: Option<BTreeSet<ClientId>> =
            (!self.is_synced).then(|| self.events.iter().map(|event| event.info.client).collect());
        for info in present.iter().filter(|info| !newer.contains(&info.client)) {
            match self.clients.get(&info.client) {
                Some(known) if known == info => {}
                None if queued.as_ref().is_some_and(|it| !it.contains(&info.client)) => {
                    self.add(info.clone())
                }
                _ => self.insert(info.clone()),
            }
        }
        self.confirm(now);
    }

    /// Whether an owner's response equals this list.
    pub fn equals(&self, present: &[ClientInfo]) -> bool {
        self.clients.len() == present.len() && self.clients().eq(present)
    }

    /// Records that an owner has the same list.
    pub fn confirm(&mut self, now: Millis) {
        self.is_synced = true;
        self.prune(now);
        if self.recent.is_empty() {
            self.recent = VecDeque::new();
        }
    }

    /// Returns the next event, unless this tick's budget for so many subscribers is spent.
    pub fn next_event(&mut self, subscribers: usize, now: Millis) -> Option<DeliveryBody> {
        let (started_at, spent) = &mut self.budget;
        if now.since(*started_at) >= TICK_MS {
            (*started_at, *spent) = (now, 0);
        }
        let max = (PUSHES_PER_TICK / subscribers.max(1)).clamp(1, EVENTS_PER_TICK);
        if *spent >= max && self.events.len() <= QUEUED_EVENTS_MAX {
            return None;
        }
        let MemberEvent { info, joined } = self.events.pop_front()?;
        *spent += 1;
        self.bytes -= entry_bytes(&info);
        if self.events.is_empty() {
            self.events = VecDeque::new();
        }
        Some(if joined { DeliveryBody::Join(info) } else { DeliveryBody::Leave(info) })
    }

    /// Whether events wait for the next tick.
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// The members, ordered by client id.
    pub fn clients(&self) -> impl Iterator<Item = &ClientInfo> {
        self.clients.values()
    }

    /// The wrapping sum of the members' digests, as the owner computes it.
    pub fn digest(&self) -> u64 {
        self.digest
    }

    /// The approximate memory usage in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes + self.recent.capacity() * size_of::<(Millis, ClientId)>()
    }

    /// Adds a client. If its info has changed, it leaves and joins again, which keeps all kinds of lists and counters
    /// right.
    fn insert(&mut self, info: ClientInfo) {
        if self.clients.get(&info.client) != Some(&info) {
            self.remove(info.client);
            self.add(info.clone());
            self.queue(info, true);
        }
    }

    fn add(&mut self, info: ClientInfo) {
        self.digest = self.digest.wrapping_add(info.digest());
        self.bytes += entry_bytes(&info);
        let previous = self.clients.insert(info.client, info);
        debug_assert!(previous.is_none(), "{previous:?} is added twice");
    }

    /// Returns whether the client was a member.
    fn remove(&mut self, client: ClientId) -> bool {
        let Some(info) = self.clients.remove(&client) else { return false };
        self.digest = self.digest.wrapping_sub(info.digest());
        self.bytes -= entry_bytes(&info);
        self.queue(info, false);
        true
    }

    fn queue(&mut self, info: ClientInfo, joined: bool) {
        self.bytes += entry_bytes(&info);
        self.events.push_back(MemberEvent { info, joined });
    }

    /// Forgets the changes that are older than any pending query.
    fn prune(&mut self, now: Millis) {
        let old = self.recent.partition_point(|(at, _)| now.since(*at) > QUERY_TIMEOUT_MS);
        self.recent.drain(..old.max(self.recent.len().saturating_sub(QUEUED_EVENTS_MAX)));
    }
}

fn entry_bytes(info: &ClientInfo) -> usize {
    info.size_bytes() + ENTRY_BYTES
}

#[cfg(test)]
mod tests;
