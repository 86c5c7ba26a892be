//! Siblings: the other nodes that workers reach at the same address, each beside its own PHP processes. PHP takes all of
//! them for one gateway. So a node does what PHP asks for at its own clients, and hands it on to those siblings whose
//! clients it concerns. For that, each node tells its siblings which numbers, users and groups its clients have.
//!
//! It knows where everything is, and what waits to be told. It has no sockets; see `event_loop/peer_gateways.rs`.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::directory::{Directory, NameChange};
use super::request::{ClientChange, PhpRequest};
use crate::protocol::ids::Incarnation;
use crate::reliable_channel::{ChannelEvent, Packet, RETRANSMIT_TIMEOUT, ReliableChannel};

mod client_ids;
mod message;
mod pending_tags;
mod routing;
#[cfg(test)]
mod tests;

use client_ids::IdAllocator;
pub(super) use client_ids::block_of;
pub(super) use message::{PeerMessage, WorkerStatus};
use pending_tags::PendingTags;

/// With more bytes waiting for a sibling, it is told everything anew.
const BACKLOG_BYTES_MAX: usize = 64 << 20;
/// A sibling to which letters don't get lost should confirm something within this time, however busy it is.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Tags in one word.
const TAGS_PER_MESSAGE: usize = 16 * 1024;

/// Stands for the name of a user or group. If two names have the same one, a sibling gets a command for nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Tag(u64);

impl Tag {
    fn user(name: &[u8]) -> Self {
        Self(xxh3_64_with_seed(name, 1))
    }

    fn group(name: &[u8]) -> Self {
        Self(xxh3_64_with_seed(name, 2))
    }
}

/// The content of a letter to a sibling.
pub(super) type PeerPacket = Packet<PeerMessage>;

/// Some of the siblings. Most commands are for one client.
pub(super) type NodeList = SmallVec<[Incarnation; 2]>;

/// See the module.
#[derive(Debug)]
pub(super) struct PeerGateways {
    local_node: Incarnation,
    /// Counts all lines.
    last_generation: u64,
    peers: BTreeMap<Incarnation, PeerGateway>,
    ids: IdAllocator,
    /// The siblings that use blocks of numbers.
    block_owners: BTreeMap<u16, Incarnation>,
    /// The siblings that have clients with a user or group.
    peers_by_tag: HashMap<Tag, NodeList>,
    /// How many users and groups of this node's clients have a tag.
    local_tags: HashMap<Tag, u32>,
    /// The workers of this node, as the siblings know them.
    workers: WorkerStatus,
}

#[derive(Debug)]
struct PeerGateway {
    channel: ReliableChannel<PeerMessage>,
    workers: WorkerStatus,
    pending_tags: PendingTags,
}

/// The content of a letter that has come.
#[derive(Debug, Default)]
pub(super) struct PeerEvent {
    /// Words that aren't about the sibling itself.
    pub(super) messages: Vec<PeerMessage>,
    /// Blocks of numbers that this node must give up, because the sibling uses them, too.
    pub(super) lost_blocks: Vec<u16>,
    /// Whether the sibling knows nothing any more of what it was asked.
    pub(super) was_reset: bool,
}

impl PeerGateways {
    pub(super) fn new(local_node: Incarnation) -> Self {
        Self {
            local_node,
            last_generation: 0,
            peers: BTreeMap::new(),
            ids: IdAllocator::default(),
            block_owners: BTreeMap::new(),
            peers_by_tag: HashMap::new(),
            local_tags: HashMap::new(),
            workers: WorkerStatus::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    pub(super) fn contains(&self, node: Incarnation) -> bool {
        self.peers.contains_key(&node)
    }

    /// Whether each has told what it has.
    pub(super) fn are_synced(&self) -> bool {
        self.peers.values().all(|peer| peer.channel.is_synced())
    }

    /// Sets who they are, and returns those who have gone.
    pub(super) fn set_nodes(
        &mut self,
        nodes: &BTreeSet<Incarnation>,
        directory: &mut Directory,
    ) -> Vec<Incarnation> {
        let nodes: BTreeSet<Incarnation> =
            nodes.iter().copied().filter(|node| *node != self.local_node).collect();
        let was_alone = self.peers.is_empty();
        let removed: Vec<Incarnation> =
            self.peers.keys().filter(|node| !nodes.contains(node)).copied().collect();
        for node in &removed {
            self.peers.remove(node);
            self.forget(*node);
        }
        if was_alone != nodes.is_empty() {
            directory.track_names(!nodes.is_empty());
            self.local_tags.clear();
        }
        self.reserve_id_block();
        for node in &nodes {
            if !self.peers.contains_key(node) {
                let (workers, pending_tags) = (WorkerStatus::default(), PendingTags::default());
                let peer = PeerGateway { channel: ReliableChannel::new(0), workers, pending_tags };
                self.peers.insert(*node, peer);
                self.start_full_sync(*node);
            }
        }
        removed
    }

    /// Forgets what a sibling has told.
    fn forget(&mut self, node: Incarnation) {
        self.block_owners.retain(|_, owner| *owner != node);
        self.peers_by_tag.retain(|_, nodes| {
            nodes.retain(|it| *it != node);
            !nodes.is_empty()
        });
    }

    /// Begins a new line to a sibling, and tells it everything.
    fn start_full_sync(&mut self, node: Incarnation) {
        let Some(peer) = self.peers.get_mut(&node) else { return };
        self.last_generation += 1;
        peer.channel.reset(self.last_generation);
        peer.pending_tags = PendingTags::default();
        let (acquired, released) = (self.ids.blocks(), Vec::new());
        peer.channel.push(PeerMessage::Blocks { acquired, released });
        peer.channel.push(PeerMessage::Workers(self.workers));
        let tags: Vec<Tag> = self.local_tags.keys().copied().collect();
        for chunk in tags.chunks(TAGS_PER_MESSAGE) {
            peer.channel.push(PeerMessage::Names { added: chunk.to_vec(), removed: Vec::new() });
        }
    }

    /// The number of a new client.
    pub(super) fn allocate_id(&mut self) -> u32 {
        let id = self.ids.allocate(|block| self.block_owners.contains_key(&block));
        self.reserve_id_block();
        id
    }

    fn reserve_id_block(&mut self) {
        if let Some(block) = self.ids.reserve_block(|block| self.block_owners.contains_key(&block))
        {
            self.broadcast(&PeerMessage::Blocks { acquired: vec![block], released: Vec::new() });
        }
    }

    /// A client has gone.
    pub(super) fn release_id(&mut self, id: u32) {
        if self.ids.release(id) {
            self.broadcast(&PeerMessage::Blocks {
                acquired: Vec::new(),
                released: vec![block_of(id)],
            });
        }
    }

    /// Notes which users and groups this node's clients have.
    pub(super) fn sync_names(&mut self, directory: &mut Directory) {
        if self.peers.is_empty() {
            return;
        }
        let [users, groups] = directory.take_name_changes();
        let users = users.into_iter().map(|NameChange { name, added }| (Tag::user(&name), added));
        let groups =
            groups.into_iter().map(|NameChange { name, added }| (Tag::group(&name), added));
        let mut changed = BTreeSet::new();
        for (tag, added) in users.chain(groups) {
            let names = self.local_tags.entry(tag).or_default();
            match added {
                true => *names += 1,
                false => *names -= 1,
            }
            if *names == 0 {
                self.local_tags.remove(&tag);
            }
            changed.insert(tag);
        }
        let changed: Vec<Tag> = changed.into_iter().collect();
        for chunk in changed.chunks(TAGS_PER_MESSAGE) {
            let (added, removed) = chunk.iter().partition(|tag| self.local_tags.contains_key(tag));
            self.broadcast(&PeerMessage::Names { added, removed });
        }
    }

    /// Notes how this node's workers are.
    pub(super) fn set_workers(&mut self, workers: WorkerStatus) {
        if self.workers != workers {
            self.workers = workers;
            self.broadcast(&PeerMessage::Workers(workers));
        }
    }

    fn broadcast(&mut self, message: &PeerMessage) {
        for peer in self.peers.values_mut() {
            peer.channel.push(message.clone());
        }
    }

    /// Has a word brought to a sibling.
    pub(super) fn send(&mut self, to: Incarnation, message: PeerMessage) {
        if let Some(peer) = self.peers.get_mut(&to) {
            peer.channel.push(message);
        }
    }

    /// Hands a command on to a sibling.
    pub(super) fn forward_command(
        &mut self,
        to: Incarnation,
        request: &PhpRequest<'_>,
        frame: Bytes,
    ) {
        let Some(peer) = self.peers.get_mut(&to) else { return };
        let seq = peer.channel.push(PeerMessage::Command(frame));
        match request {
            PhpRequest::Change(_, ClientChange::BindUser(user)) => {
                peer.pending_tags.add(seq, Tag::user(user));
            }
            PhpRequest::Change(_, ClientChange::Join(group)) => {
                peer.pending_tags.add(seq, Tag::group(group));
            }
            _ => {}
        }
    }

    /// Whether a sibling has confirmed nothing for some seconds, though it should have.
    pub(super) fn is_stalled(&self, node: Incarnation, now: Instant) -> bool {
        self.peers.get(&node).is_some_and(|it| it.channel.is_stalled(now, STALL_TIMEOUT))
    }

    /// The letters that are due. `is_reliable`: whether letters to a sibling don't get lost on the way.
    pub(super) fn due_packets(
        &mut self,
        now: Instant,
        is_reliable: impl Fn(Incarnation) -> bool,
    ) -> Vec<(Incarnation, PeerPacket)> {
        let mut packets = Vec::new();
        for (node, peer) in &mut self.peers {
            if peer.channel.is_stalled(now, RETRANSMIT_TIMEOUT) && !is_reliable(*node) {
                peer.channel.retransmit();
            }
            packets.extend(std::iter::from_fn(|| Some((*node, peer.channel.next_packet(now)?))));
        }
        packets
    }

    /// Brings again, at once, what a sibling hasn't confirmed.
    pub(super) fn retransmit(&mut self, node: Incarnation) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.channel.retransmit();
        }
    }

    /// Takes a letter.
    pub(super) fn handle_packet(
        &mut self,
        from: Incarnation,
        packet: PeerPacket,
        now: Instant,
    ) -> PeerEvent {
        let Some(peer) = self.peers.get_mut(&from) else { return PeerEvent::default() };
        let ChannelEvent { messages, peer_reset, peer_lost_state } =
            peer.channel.handle_packet(packet, now);
        let processed = peer.channel.processed();
        let mut event =
            PeerEvent { was_reset: peer_reset || peer_lost_state, ..PeerEvent::default() };
        if peer_reset {
            peer.workers = WorkerStatus::default();
            self.forget(from);
        }
        for message in messages {
            match message {
                PeerMessage::Blocks { acquired, released } => {
                    event.lost_blocks.extend(self.apply_blocks(from, &acquired, &released));
                }
                PeerMessage::Names { added, removed } => self.apply_names(from, &added, &removed),
                PeerMessage::Workers(workers) => {
                    if let Some(peer) = self.peers.get_mut(&from) {
                        peer.workers = workers;
                    }
                }
                message => event.messages.push(message),
            }
        }
        if let Some(peer) = self.peers.get_mut(&from) {
            peer.pending_tags.remove_before(processed);
        }
        if peer_lost_state {
            self.start_full_sync(from);
        }
        event
    }

    /// Returns the blocks that this node must give up. One of two nodes does so: each knows which.
    fn apply_blocks(&mut self, from: Incarnation, acquired: &[u16], released: &[u16]) -> Vec<u16> {
        for block in released {
            if self.block_owners.get(block) == Some(&from) {
                self.block_owners.remove(block);
            }
        }
        let mut lost = Vec::new();
        for block in acquired {
            // The node that comes first in the order of nodes keeps it. The others give it up.
            let owner = if self.ids.owns(*block) {
                Some(&self.local_node)
            } else {
                self.block_owners.get(block)
            };
            if owner.is_some_and(|owner| *owner < from) {
                continue;
            }
            if self.ids.retire_block(*block) {
                lost.push(*block);
            }
            self.block_owners.insert(*block, from);
        }
        lost
    }

    fn apply_names(&mut self, from: Incarnation, added: &[Tag], removed: &[Tag]) {
        for tag in added {
            let nodes = self.peers_by_tag.entry(*tag).or_default();
            if !nodes.contains(&from) {
                nodes.push(from);
            }
        }
        for tag in removed {
            if let Some(nodes) = self.peers_by_tag.get_mut(tag) {
                nodes.retain(|node| *node != from);
                if nodes.is_empty() {
                    self.peers_by_tag.remove(tag);
                }
            }
        }
    }

    /// Bytes that wait for siblings.
    pub(super) fn bytes(&self) -> usize {
        self.peers.values().map(|peer| peer.channel.unacked_bytes()).sum()
    }

    /// Bytes that wait for one of them.
    pub(super) fn backlog_bytes(&self, node: Incarnation) -> usize {
        self.peers.get(&node).map_or(0, |peer| peer.channel.unacked_bytes())
    }

    /// Gives up what waits for siblings that are too slow, and returns these.
    pub(super) fn reset_overflowed(&mut self) -> Vec<Incarnation> {
        let slow =
            self.peers.iter().filter(|(_, it)| it.channel.unacked_bytes() > BACKLOG_BYTES_MAX);
        let slow: Vec<Incarnation> = slow.map(|(node, _)| *node).collect();
        slow.iter().for_each(|node| self.start_full_sync(*node));
        slow
    }

    /// A sibling whose workers can take events, if possible one that has time for it.
    pub(super) fn with_workers(&self) -> Option<Incarnation> {
        let candidates = self.peers.iter().filter(|(_, it)| it.workers.available);
        let load = |it: &PeerGateway| {
            (it.workers.is_draining, it.workers.congested, it.channel.unacked_bytes())
        };
        let least_loaded = candidates.min_by_key(|(_, it)| load(it));
        least_loaded.map(|(node, _)| *node)
    }

    /// Whether workers at a sibling go on serving a client. If the sibling leaves, they do so only if there are no others,
    /// neither elsewhere nor `here`.
    pub(super) fn can_keep_serving(
        &self,
        node: Incarnation,
        has_local_workers: impl FnOnce() -> bool,
    ) -> bool {
        let is_stable = |it: &PeerGateway| it.workers.available && !it.workers.is_draining;
        match self.peers.get(&node) {
            Some(peer) if !peer.workers.available => false,
            Some(peer) => {
                is_stable(peer) || !(self.peers.values().any(is_stable) || has_local_workers())
            }
            None => false,
        }
    }

    /// Whether so much waits for a sibling or its workers that its senders must wait, too.
    pub(super) fn is_congested(&self, node: Incarnation, bytes_max: usize) -> bool {
        let congested =
            |it: &PeerGateway| it.workers.congested || it.channel.unacked_bytes() >= bytes_max;
        self.peers.get(&node).is_some_and(congested)
    }
}

fn deduplicated(nodes: impl Iterator<Item = Incarnation>) -> NodeList {
    let mut all: NodeList = nodes.collect();
    all.sort_unstable();
    all.dedup();
    all
}
