//! Chooses the connections that must leave this node: all of them while it drains, or some that are to move to another
//! node.
use std::sync::Arc;
use std::time::Duration;

use super::connections::Connections;
use crate::delivery::operations::OPERATION_TIMEOUT_MS;
use crate::delivery::router::QUERY_TIMEOUT_MS;
use crate::gateway::connection::{ConnectionKey, DrainDeadlines};
use crate::gateway::rebalance::Rebalancer;
use crate::gateway::timer_wheel::{TICK, TICKS_PER_SECOND, ticks};

/// How long a connection that must leave may still begin requests while others are open. Most have none open
/// within milliseconds; this is for clients that always have some.
const DRAIN_BUSY_TICKS: u64 = TICKS_PER_SECOND;
/// How long a connection that must leave may stay at most. By then the cores have answered everything that it
/// began, even if only that they don't know. This is well below the 30 s of `drain_timeout`.
const DRAIN_TIMEOUT_TICKS: u64 = 6 * TICKS_PER_SECOND;
const _: () = assert!(
    (DRAIN_TIMEOUT_TICKS - DRAIN_BUSY_TICKS - 1) * (TICK.as_millis() as u64) > OPERATION_TIMEOUT_MS
        && QUERY_TIMEOUT_MS <= OPERATION_TIMEOUT_MS,
    "requests have their answers before connections are closed over them"
);
/// Clients that sent a command in so many ticks aren't moved: the next one may be on its way.
const IDLE_TICKS: u64 = TICKS_PER_SECOND;

/// See the module.
#[derive(Debug)]
pub(super) struct Drainer {
    /// While draining: how many connections begin to leave each tick.
    drain_per_tick: Option<usize>,
    migrations: Arc<Rebalancer>,
    /// The place of the connection that was moved last.
    last_migrated: usize,
}

impl Drainer {
    pub(super) fn new(migrations: Arc<Rebalancer>) -> Self {
        Self { drain_per_tick: None, migrations, last_migrated: 0 }
    }

    /// Begins to drain so many connections, evenly over the time given.
    pub(super) fn start_drain(&mut self, connections: usize, duration: Duration) {
        let ticks = usize::try_from(ticks(duration)).unwrap_or(usize::MAX).max(1);
        self.drain_per_tick = Some(connections.div_ceil(ticks).max(1));
    }

    /// The connections that leave in this tick because the node drains.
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

    /// The connections that move to other nodes in this tick: some once a second, if the node wants that.
    pub(super) fn next_to_migrate<S>(
        &mut self,
        connections: &Connections<S>,
        now: u64,
    ) -> Vec<ConnectionKey> {
        if !now.is_multiple_of(TICKS_PER_SECOND) || self.drain_per_tick.is_some() {
            return Vec::new();
        }
        let count = self.migrations.take(connections.slab.len());
        if count == 0 {
            return Vec::new();
        }
        // Goes round, so that no client is moved again before the others had their turn.
        let idle = connections.keys(|it| it.is_inactive_since(now.saturating_sub(IDLE_TICKS)));
        let (wrapped, mut selected): (Vec<_>, Vec<_>) =
            idle.into_iter().partition(|key| key.index <= self.last_migrated);
        selected.extend(wrapped);
        selected.truncate(count);
        self.last_migrated = selected.last().map_or(self.last_migrated, |key| key.index);
        selected
    }
}
