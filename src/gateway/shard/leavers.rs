//! Chooses the connections that must leave this node: all of them while it drains, or some that are to move to another
//! node.
use std::sync::Arc;
use std::time::Duration;

use super::connections::Connections;
use crate::delivery::operations::OPERATION_MS;
use crate::delivery::router::QUESTION_MS;
use crate::gateway::connection::{ConnectionKey, LeavingTicks};
use crate::gateway::moves::Moves;
use crate::gateway::wheel::{TICK, TICKS_PER_SECOND, ticks};

/// How long a connection that must leave may still begin requests while others are open. Most have none open
/// within milliseconds; this is for clients that always have some.
const LEAVE_BUSY_TICKS: u64 = TICKS_PER_SECOND;
/// How long a connection that must leave may stay at most. By then the cores have answered everything that it
/// began, even if only that they don't know. This is well below the 30 s of `drain_timeout`.
const LEAVE_WAIT_TICKS: u64 = 6 * TICKS_PER_SECOND;
const _: () = assert!(
    (LEAVE_WAIT_TICKS - LEAVE_BUSY_TICKS - 1) * (TICK.as_millis() as u64) > OPERATION_MS
        && QUESTION_MS <= OPERATION_MS,
    "requests have their answers before connections are closed over them"
);
/// Clients that sent a command in so many ticks aren't moved: the next one may be on its way.
const QUIET_TICKS: u64 = TICKS_PER_SECOND;

/// See the module.
#[derive(Debug)]
pub(super) struct Leavers {
    /// While draining: how many connections begin to leave each tick.
    drain: Option<usize>,
    moves: Arc<Moves>,
    /// The place of the connection that was moved last.
    moved_last: usize,
}

impl Leavers {
    pub(super) fn new(moves: Arc<Moves>) -> Self {
        Self { drain: None, moves, moved_last: 0 }
    }

    /// Begins to drain so many connections, evenly over the time given.
    pub(super) fn drain(&mut self, connections: usize, over: Duration) {
        let ticks = usize::try_from(ticks(over)).unwrap_or(usize::MAX).max(1);
        self.drain = Some(connections.div_ceil(ticks).max(1));
    }

    /// The connections that leave in this tick because the node drains.
    pub(super) fn drained<S>(
        &self,
        connections: &mut Connections<S>,
        now: u64,
    ) -> Vec<ConnectionKey> {
        let Some(mut turns) = self.drain else { return Vec::new() };
        let open = connections.places.iter_mut().filter(|(_, connection)| !connection.closing);
        let leaves = open.filter_map(|(_, connection)| {
            let leaving = match &connection.leaving {
                None if turns == 0 => return None,
                None => {
                    turns -= 1;
                    let (deaf, end) = (now + LEAVE_BUSY_TICKS, now + LEAVE_WAIT_TICKS);
                    **connection.leaving.insert(Box::new(LeavingTicks { deaf, end }))
                }
                Some(leaving) => **leaving,
            };
            (connection.is_idle() || leaving.end <= now).then_some(connection.key)
        });
        leaves.collect()
    }

    /// The connections that move to other nodes in this tick: some once a second, if the node wants that.
    pub(super) fn moved<S>(
        &mut self,
        connections: &Connections<S>,
        now: u64,
    ) -> Vec<ConnectionKey> {
        if !now.is_multiple_of(TICKS_PER_SECOND) || self.drain.is_some() {
            return Vec::new();
        }
        let count = self.moves.take(connections.places.len());
        if count == 0 {
            return Vec::new();
        }
        // Goes round, so that no client is moved again before the others had their turn.
        let quiet = connections.keys(|it| it.is_quiet_since(now.saturating_sub(QUIET_TICKS)));
        let (before, mut moved): (Vec<_>, Vec<_>) =
            quiet.into_iter().partition(|key| key.index <= self.moved_last);
        moved.extend(before);
        moved.truncate(count);
        self.moved_last = moved.last().map_or(self.moved_last, |key| key.index);
        moved
    }
}
