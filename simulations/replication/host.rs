//! One run of a node: the protocol, its application, its membership and its disk.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use orbweb_members::quorum::{Membership, Phase, Quorum};
use orbweb_members::serving::{DegradedPolicy, Policy};
use orbweb_primitives::ids::{Incarnation, NodeId, NodeName, Slot};
use orbweb_primitives::membership::Votes;
use orbweb_primitives::time::Millis;
use orbweb_replication::{Message, MessageOf, Node, Replicated, Replication, Route};
use rand::Rng;
use rand::rngs::StdRng;

use crate::config::{Config, Disks};
use crate::data::{Data, Output};
use crate::gossip::Gossip;
use crate::requests::{Cx, Request, Server, open};

/// A node enters the view after this time, even if it hasn't caught up.
const JOIN_TIMEOUT_MS: u64 = 10_000;
/// A client gives up after this time.
const REQUEST_TIMEOUT_MS: u64 = 5_000;
/// A lazy disk is synced this often.
const SYNC_INTERVAL_MS: u64 = 1_000;

/// All that a disk has.
#[derive(Clone, Default)]
pub(crate) struct DiskImage {
    pub(crate) data: BTreeMap<Slot, Data>,
    pub(crate) votes: Votes,
    membership: Membership,
    known_names: BTreeSet<NodeName>,
}

pub(crate) struct Host {
    pub(crate) replication: Replication<Server>,
    pub(crate) node: Node<Server>,
    pub(crate) gossip: Gossip,
    pub(crate) paused_until: Millis,
    pub(crate) started_at: Millis,
    /// The batch that is being synced: its number, and what the disk has afterwards.
    batch: Option<(u64, DiskImage)>,
    batch_started_at: Millis,
    is_batch_urgent: bool,
    /// The votes of the last batch that had them.
    votes: Votes,
}

// Starting.
impl Host {
    /// Starts the node with this index, and restores its disk if it has one.
    pub(crate) fn start(
        index: usize,
        me: Incarnation,
        disk: Option<&DiskImage>,
        config: &Config,
        now: Millis,
        rng: &mut StdRng,
    ) -> Self {
        // No write is acknowledged with fewer replicas, so one crash can't lose it.
        let policy = Policy {
            needs_majority: config.needs_majority,
            degraded: DegradedPolicy::Refuse,
            bootstrap_expect: Some(config.nodes),
        };
        let quorum = match disk {
            Some(disk) => Quorum::new(policy).with_disk(
                &disk.membership,
                disk.known_names.iter().collect(),
                None,
            ),
            None => Quorum::new(policy),
        };

        let id =
            NodeId { name: format!("n{index}").parse().expect("a valid name"), incarnation: me };
        let zone = index.checked_rem(config.zones).map(|zone| Arc::from(format!("z{zone}")));
        let timeout_ms = config.failure_timeout_ms * rng.random_range(75..=125) / 100;
        let server = Server {
            large_slots: (0..config.large_slots).map(Slot).collect(),
            ..Server::default()
        };

        let mut host = Self {
            replication: Replication::new(config.slots, rng.random()),
            node: Node::new(me, config.replica_wait_ms, server),
            gossip: Gossip::new(id, zone, quorum, timeout_ms),
            paused_until: now,
            started_at: now,
            batch: None,
            batch_started_at: now,
            is_batch_urgent: false,
            votes: Votes::default(),
        };
        if let Some(disk) = disk {
            host.restore(disk, config, now);
        }
        host
    }

    fn restore(&mut self, disk: &DiskImage, config: &Config, now: Millis) {
        self.node.disk.set_policy(config.disks.policy());
        self.node.disk.require_synced_votes();

        self.replication.restore_votes(&disk.votes, now, &mut self.node);
        self.node.disk.rewrite_votes();
        for (&slot, data) in &disk.data {
            let state = &mut self.replication.slots[slot];
            open(&mut state.replica, slot, &mut self.node).clone_from(data);

            // This run's epochs must be above those in its data.
            if let Some(epoch) = data.register.epoch() {
                state.restore_promise(epoch);
            }
        }
    }
}

// Events.
impl Host {
    /// Runs one event, and returns what the node does in it.
    pub(crate) fn step(
        &mut self,
        now: Millis,
        event: impl FnOnce(&mut Replication<Server>, &mut Cx<'_>),
    ) -> Output {
        let mut out = Output::default();
        self.replication.detect_stall(now, &mut self.node);

        let cx = &mut self.node.context(now, &mut out);
        event(&mut self.replication, cx);
        loop {
            self.replication.reconcile(cx);
            self.replication.flush(cx);
            if !cx.node.needs_flush() {
                break;
            }
        }

        let may_join = out.has_caught_up || now.since(self.started_at) >= JOIN_TIMEOUT_MS;
        if may_join && self.gossip.own.phase == Phase::Joining {
            self.gossip.own.phase = Phase::Up;
        }
        self.is_batch_urgent |= self.node.disk.needs_write();
        out
    }

    pub(crate) fn tick(&mut self, config: &Config, now: Millis) -> Output {
        let cluster = self.gossip.observe(config, now);
        self.step(now, |replication, cx| {
            cx.node.app.waiting.retain(|_, requests| {
                requests.retain(|request| now.since(request.started_at) < REQUEST_TIMEOUT_MS);
                !requests.is_empty()
            });

            if let Some(cluster) = cluster {
                replication.set_cluster(Arc::new(cluster), cx);
                resume_all(replication, cx);
            }
            replication.tick(cx);
            maintain_replicas(replication, cx);
        })
    }

    /// Handles a client's request, if this node believes that it owns the slot or soon will.
    pub(crate) fn request(&mut self, request: Request, now: Millis) -> Output {
        self.step(now, |replication, cx| {
            if !matches!(replication.route(request.slot, now, cx.node), Route::Redirect(_)) {
                cx.node.app.waiting.entry(request.slot).or_default().push(request);
                replication.resume(request.slot, cx);
            }
        })
    }

    pub(crate) fn leave(&mut self) {
        self.gossip.own.phase = Phase::Leaving;
        self.replication.leave(&mut self.node);
    }

    /// Whether this node is leaving, and may exit.
    pub(crate) fn has_left(&self) -> bool {
        self.gossip.own.phase == Phase::Leaving
            && !self.node.cluster.view.contains(self.node.me)
            && self.replication.slots.iter().all(|slot| slot.owner().is_none())
            && self.replication.is_handoff_complete(&self.node)
    }
}

// The disk.
impl Host {
    /// Starts to write a batch if one is due. Returns whether it has.
    pub(crate) fn start_batch(&mut self, config: &Config, now: Millis) -> bool {
        let is_due = self.is_batch_urgent || now.since(self.batch_started_at) >= SYNC_INTERVAL_MS;
        if config.disks == Disks::None || self.batch.is_some() || !is_due {
            return false;
        }

        let batch = self.replication.start_batch(|_| false, &mut self.node.disk);
        if batch.has_votes {
            self.votes = self.replication.votes(config.disks.are_durable(), now, &self.node);
        }
        self.batch = Some((batch.number, self.image(self.votes.clone())));
        self.batch_started_at = now;
        self.is_batch_urgent = false;
        true
    }

    /// Ends the sync of a batch. Returns what the disk has now.
    pub(crate) fn finish_batch(&mut self, now: Millis) -> (DiskImage, Output) {
        let (number, image) = self.batch.take().expect("a batch was started");
        self.gossip.quorum.record_saved(image.membership.clone());
        (image, self.step(now, |replication, cx| replication.handle_synced(number, cx)))
    }

    /// What the disk has after a clean exit.
    pub(crate) fn final_image(&self, now: Millis) -> DiskImage {
        self.image(self.replication.votes(true, now, &self.node))
    }

    pub(crate) fn image(&self, votes: Votes) -> DiskImage {
        let data =
            self.replication.slots.iter().filter_map(|slot| Some((slot.id, slot.data()?.clone())));
        DiskImage {
            data: data.collect(),
            votes,
            membership: self.gossip.quorum.to_save(),
            known_names: self.gossip.known_names(),
        }
    }
}

fn resume_all(replication: &mut Replication<Server>, cx: &mut Cx<'_>) {
    for slot in Vec::from_iter(cx.node.app.waiting.keys().copied()) {
        replication.resume(slot, cx);
    }
}

/// Gives large slots their spare replicas, and drops the replicas that no owner needs.
fn maintain_replicas(replication: &mut Replication<Server>, cx: &mut Cx<'_>) {
    for slot in replication.slots.iter_mut() {
        slot.assert_invariants(cx.node);

        let is_large = slot.data().is_some_and(|data| data.is_large);
        if is_large != cx.node.large_slots().contains(&slot.id) {
            slot.set_large(is_large, cx.now, cx.node);
        }

        let cluster = &cx.node.cluster;
        let is_needed = cluster.is_designated_replica(cx.node.me, slot.id)
            || cluster.is_planned_replica(cx.node.me, slot.id)
            || slot.promised().owner == cx.node.me
            || slot.is_registered_replica(cx.node);
        let is_redundant = |digest| slot.data().is_some_and(|data| Server::digest(data) == digest);
        if !is_needed && slot.redundant_digest().is_some_and(is_redundant) {
            slot.take_data(cx.node);
            slot.report_dropped_data(cx.node);
        }
    }
}

/// Handles a message.
pub(crate) fn dispatch(
    replication: &mut Replication<Server>,
    from: Incarnation,
    message: MessageOf<Server>,
    cx: &mut Cx<'_>,
) {
    let is_handover = matches!(message, Message::Handover { .. });
    replication.handle(from, message, &(), cx);
    if is_handover {
        resume_all(replication, cx);
    }
}
