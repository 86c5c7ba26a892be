//! I25: missing data is not empty data. A *canary* is a key that a transaction writes once, while the cluster is healthy.
//! Nothing changes it afterwards, but it shares its hash tag with keys that do change.
//!
//! - A table that has applied the write has the key. No fault excuses a merge that removes it.
//! - A read finds the key, unless its replicas have lost it.
use anyhow::{Context as _, ensure};
use rand::Rng as _;

use orbweb_delivery::event::{Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::peer::Query;
use orbweb_protocol::time::Millis;
use orbweb_protocol::user::Stamp;
use orbweb_protocol::value::{
    KeySpace, Transaction, Ttl, ValueEdit, ValueKey, ValueQuery, ValueRequest, ValueResponse,
    ValueStep,
};

use super::World;
use super::clients::{PendingRequest, ValueOp};
use super::history_recorder::key;
use super::value_workload::to_request_kind;

/// A declared cache.
pub(super) const CACHE_DATABASE: u8 = 1;
/// The canaries of a history are numbered from here, above its own keys.
const FIRST_KEY: usize = 100;
/// No fault begins and ends within this time.
const WRITE_MS_MAX: u64 = 300;

/// The canaries of a run, and the faults that may hide them.
#[derive(Default)]
pub(super) struct Canaries {
    acknowledged: Vec<(ValueKey, Stamp)>,
    /// How often the partition has changed, or a node has paused, started or exited since the cluster was last
    /// seen without a fault.
    faults: u32,
}

impl Canaries {
    pub(super) fn record_fault(&mut self) {
        self.faults += 1;
    }
}

impl World {
    fn is_free_of_faults(&self) -> bool {
        let has_all_values = self
            .nodes
            .values()
            .all(|node| node.machine.ownership().missing_values().nodes.is_empty());
        !self.is_disrupted() && self.is_healthy() && has_all_values
    }

    /// Forgets the faults that the cluster has overcome.
    pub(super) fn observe_health(&mut self) {
        if self.nodes.len() >= self.config.nodes && self.is_free_of_faults() {
            self.canaries.faults = 0;
        }
    }

    /// Writes a canary with the hash tag of a history.
    pub(super) fn write_canary(&mut self, node: Incarnation, history: usize) -> anyhow::Result<()> {
        if self.canaries.faults > 0 {
            return Ok(());
        }

        let keys = [(); 2].map(|()| key(history, FIRST_KEY + self.clients.next_id() as usize));
        let set =
            |key: &ValueKey| ValueStep::new(key.clone(), ValueEdit::Set("1".into(), Ttl::Infinite));
        let transaction = Transaction { guards: Vec::new(), steps: keys.iter().map(set).collect() };
        let kind = to_request_kind(ValueRequest::Run(transaction));
        let pending = PendingRequest::Canary { key: keys[0].clone(), sent_at: self.now };
        self.send_request(node, Channel::anonymous(), kind, Some(pending))
    }

    /// Writes a random key of the cache.
    pub(super) fn write_cache(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let key = ValueKey::new(
            KeySpace::Database(CACHE_DATABASE),
            &[self.rng.random_range(b'a'..=b'z')],
        )?;
        let step = ValueStep::new(key, ValueEdit::Set("1".into(), Ttl::Infinite));
        let pending = PendingRequest::Value(ValueOp::Unchecked);
        self.send_request(
            node,
            Channel::anonymous(),
            to_request_kind(ValueRequest::Run(step.into())),
            Some(pending),
        )
    }

    /// Reads a random canary.
    pub(super) fn read_canary(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let index = self.rng.random_range(0..self.canaries.acknowledged.len().max(1));
        let Some((key, _)) = self.canaries.acknowledged.get(index).cloned() else { return Ok(()) };

        let kind = RequestKind::Read(Query::Values(ValueQuery::Read(key.clone())));
        let pending = PendingRequest::Canary { key, sent_at: self.now };
        self.send_request(node, Channel::anonymous(), kind, Some(pending))
    }

    pub(super) fn handle_canary_reply(
        &mut self,
        node: Incarnation,
        key: ValueKey,
        sent_at: u64,
        reply: &Reply,
    ) -> anyhow::Result<()> {
        match reply {
            Reply::Values(_) if self.canaries.faults == 0 && self.now - sent_at < WRITE_MS_MAX => {
                self.record_canary(key)
            }
            Reply::Value(ValueResponse::State(state)) if state.value.is_none() => {
                self.check_absence(node, &key)
            }
            _ => Ok(()),
        }
    }

    fn record_canary(&mut self, key: ValueKey) -> anyhow::Result<()> {
        let slot = key.slot(self.config.slots);
        let replicas =
            self.nodes.values().filter_map(|node| node.machine.ownership().slot_data(slot));
        let mut versions = replicas.map(|data| data.values.state(&key, Millis(self.now)).version);
        let stamp = versions.find(|version| version.exists).and_then(|version| version.stamp);

        self.canaries
            .acknowledged
            .push((key, stamp.context("I18: no node has an acknowledged key")?));
        Ok(())
    }

    /// Checks that a node was allowed to answer that a canary doesn't exist.
    fn check_absence(&self, node: Incarnation, key: &ValueKey) -> anyhow::Result<()> {
        ensure!(
            self.was_lost(key.slot(self.config.slots)),
            "I25: {node:?} answers that {key:?} is absent"
        );
        Ok(())
    }

    /// Checks the tables of a node that has just merged one.
    pub(super) fn check_merge(&mut self, node: Incarnation) -> anyhow::Result<()> {
        let ownership = self.nodes[&node].machine.ownership();
        for (key, stamp) in &self.canaries.acknowledged {
            let Some(data) = ownership.slot_data(key.slot(self.config.slots)) else { continue };
            let has_applied = data.values.last_index(stamp.epoch) >= stamp.index;
            ensure!(
                !has_applied || data.values.value(key, Millis(self.now)).is_some(),
                "I25: a merge on {node:?} has removed {key:?}, which neither side has written"
            );
        }
        self.outcome.mark("values merged", 1);
        Ok(())
    }
}
