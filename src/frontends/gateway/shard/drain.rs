//! Selects the connections to close so that they move to other nodes: all of them during a drain, or some for
//! rebalancing.
use std::sync::Arc;
use std::time::Duration;

use super::connections::Connections;
use crate::connection::{ConnectionKey, DrainDeadlines};
use crate::rebalance::Rebalancer;
use crate::rules::Rules;
use crate::timer_wheel::{TICK, TICKS_PER_SECOND, ticks};
use orbweb_delivery::operations::OPERATION_TIMEOUT_MS;
use orbweb_delivery::router::QUERY_TIMEOUT_MS;

/// How long a draining connection may still start requests while others are pending. Most connections become idle
/// within milliseconds; this limit is for clients that never do.
const DRAIN_BUSY_TICKS: u64 = TICKS_PER_SECOND;
/// The maximum time that a draining connection stays open. By then the state machines have replied to all its requests,
/// if only with an unknown outcome. This is well below the 30 s of `drain_timeout`.
const DRAIN_TIMEOUT_TICKS: u64 = 6 * TICKS_PER_SECOND;
const _: () = assert!(
    (DRAIN_TIMEOUT_TICKS - DRAIN_BUSY_TICKS - 1) * (TICK.as_millis() as u64) > OPERATION_TIMEOUT_MS
        && QUERY_TIMEOUT_MS <= OPERATION_TIMEOUT_MS,
    "requests must get their replies before a draining connection is closed"
);
/// A client that sent a command within this many ticks isn't migrated, because its next command may be in flight.
const IDLE_TICKS: u64 = TICKS_PER_SECOND;
/// An evacuation is spread over this many seconds.
const EVACUATION_SECONDS: usize = 10;

/// The progress of draining and of rebalancing in one shard. A connection is migrated by closing it, so that its client
/// reconnects to another node.
#[derive(Debug)]
pub(super) struct Drainer {
    /// During a drain: how many connections start draining per tick.
    drain_per_tick: Option<usize>,
    rebalancer: Arc<Rebalancer>,
    /// The slab index of the connection that was migrated last.
    last_migrated: usize,
    /// During an evacuation: how many connections are closed per second. Otherwise 0.
    evacuation_rate: usize,
}

impl Drainer {
    pub(super) fn new(rebalancer: Arc<Rebalancer>) -> Self {
        Self { drain_per_tick: None, rebalancer, last_migrated: 0, evacuation_rate: 0 }
    }

    /// Starts draining this many connections, spread evenly over `duration`.
    pub(super) fn start_drain(&mut self, connections: usize, duration: Duration) {
        let ticks = usize::try_from(ticks(duration)).unwrap_or(usize::MAX).max(1);
        self.drain_per_tick = Some(connections.div_ceil(ticks).max(1));
    }

    /// The connections to close in this tick because the node is draining.
    pub(super) fn next_to_drain<S>(
        &self,
        connections: &mut Connections<S>,
        now: u64,
    ) -> Vec<ConnectionKey> {
        let Some(mut budget) = self.drain_per_tick else { return Vec::new() };
        let open = connections.slab.iter_mut().filter(|(_, connection)| !connection.closing);
        let to_close = open.filter_map(|(_, connection)| {
            let deadlines = match &connection.draining {
                None if budget == 0 => return None,
                None => {
                    budget -= 1;
                    let (stop_commands_at, close_at) =
                        (now + DRAIN_BUSY_TICKS, now + DRAIN_TIMEOUT_TICKS);
                    **connection
                        .draining
                        .insert(Box::new(DrainDeadlines { stop_commands_at, close_at }))
                }
                Some(deadlines) => **deadlines,
            };
            (connection.is_idle() || deadlines.close_at <= now).then_some(connection.key)
        });
        to_close.collect()
    }

    /// The connections to migrate in this tick. If the node requests migrations, some are selected once per second.
    pub(super) fn next_to_migrate<S>(
        &mut self,
        connections: &Connections<S>,
        rules: &Rules,
        now: u64,
    ) -> Vec<ConnectionKey> {
        if !now.is_multiple_of(TICKS_PER_SECOND) || self.drain_per_tick.is_some() {
            return Vec::new();
        }

        let is_evacuating = self.rebalancer.is_evacuating();
        self.evacuation_rate = match is_evacuating {
            true => self.evacuation_rate.max(connections.slab.len().div_ceil(EVACUATION_SECONDS)),
            false => 0,
        };
        let count = self.evacuation_rate.max(self.rebalancer.take(connections.slab.len()));
        if count == 0 {
            return Vec::new();
        }

        // Round-robin, so that no client is migrated twice before the others have been.
        let movable = connections.keys(|it| {
            is_evacuating && !it.closing
                || it.is_inactive_since(now.saturating_sub(IDLE_TICKS))
                    && (rules.rebalance_all || it.can_recover(rules))
        });
        let (wrapped, mut selected): (Vec<_>, Vec<_>) =
            movable.into_iter().partition(|key| key.index <= self.last_migrated);
        selected.extend(wrapped);
        selected.truncate(count);
        self.last_migrated = selected.last().map_or(self.last_migrated, |key| key.index);
        selected
    }
}
