//! The rule by which a node moves clients to other nodes. It goes by looks at equal intervals, reads no clock
//! and does nothing by itself.
//!
//! A node with far more clients than the average moves some, waits a look for them to arrive somewhere, and
//! compares: if most of them came back to it, as they do when they know only this node or when a balancer sends
//! each client to the same node, it gives up for a while.
use crate::api::{NodeReport, NodeState, ServingState};

/// A node moves nobody unless it has so many clients more than the average.
pub(super) const SURPLUS_MIN: u64 = 25;
/// A node begins to move clients when it has more than the average by one part in so many, and goes on until it
/// has more by only one part in `STOP_DIVISOR`. The distance keeps nodes from moving clients to and fro.
const START_DIVISOR: u64 = 4;
const STOP_DIVISOR: u64 = 10;
/// The view must have been the same in so many looks: after a restart, clients and nodes are still on their way.
const STABLE_TICKS: u32 = 3;
/// A node moves one in so many of its clients from one look to the next.
const BATCH_DIVISOR: u64 = 10;
/// The first time, it moves only one in so many, but at least `PROBE_MIN`, to see whether that has an effect.
const PROBE_DIVISOR: u64 = 50;
const PROBE_MIN: u64 = 20;
/// Moving has an effect if the surplus gets smaller by at least one client for so many moved. A balancer that
/// knows nothing of the nodes' clients sends back up to half of them.
const EFFECT_DIVISOR: i64 = 4;
/// Looks without moving after it had no effect; twice as many after each further time.
const BACKOFF_TICKS_MIN: u32 = 60;
const BACKOFF_TICKS_MAX: u32 = 960;

/// The clients of a cluster in which every node serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Distribution {
    /// Hash of the view, on which all nodes agree.
    view: u64,
    nodes: u64,
    local: u64,
    /// The clients of all nodes, this one included.
    total: u64,
    /// Whether no node has more clients than this one. Only that node moves any: if several did, none could see
    /// whether its own moves have an effect.
    is_most_loaded: bool,
    /// The clients that this node has moved since its start.
    moved: u64,
}

/// The work until the next look.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RebalanceAction {
    /// Move nobody.
    Idle,
    /// Move so many clients, because this node has `surplus` more than the average.
    Move { clients: u64, surplus: i64 },
    /// Move nobody for `pause` looks: most of the clients that were moved came back.
    BackOff { moved: u64, backoff_ticks: u32 },
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct RebalancePolicy {
    view: u64,
    /// Looks since the view changed or a node didn't serve.
    stable_ticks: u32,
    /// Looks for which to rest.
    idle_ticks: u32,
    /// The surplus and the number of moved clients before the last move, whose effect isn't known yet.
    last_move: Option<(i64, u64)>,
    /// Whether clients that this node moves go to others.
    has_effect: bool,
    /// The last pause; 0 if there was none.
    backoff: u32,
}

impl Distribution {
    /// Reads the reports of all nodes, this one's first. `None` if there are no others, or if one of them joins,
    /// leaves, doesn't serve or doesn't answer.
    pub(super) fn from_reports(reports: &[NodeReport], moved: u64) -> Option<Self> {
        let (local, others) = reports.split_first()?;
        let serves = |report: &NodeReport| {
            report.state == NodeState::Up
                && report.serving != ServingState::No
                && report.view_hash == local.view_hash
        };
        if others.is_empty() || !reports.iter().all(serves) {
            return None;
        }
        Some(Self {
            view: u64::from_str_radix(&local.view_hash, 16).ok()?,
            nodes: reports.len() as u64,
            local: local.connections,
            total: reports.iter().map(|report| report.connections).sum(),
            is_most_loaded: others.iter().all(|other| other.connections <= local.connections),
            moved,
        })
    }

    fn average(&self) -> u64 {
        self.total / self.nodes
    }

    fn surplus(&self) -> i64 {
        self.local as i64 - self.average() as i64
    }
}

impl RebalancePolicy {
    /// Decides what to do until the next look. `None`: not all nodes serve, or there is another reason to move
    /// nobody.
    pub(super) fn observe(&mut self, distribution: Option<Distribution>) -> RebalanceAction {
        let Some(distribution) = distribution else {
            (self.stable_ticks, self.last_move) = (0, None);
            return RebalanceAction::Idle;
        };
        if distribution.view != self.view {
            // Earlier moves say nothing of these nodes.
            *self = Self { view: distribution.view, ..Self::default() };
        }
        self.stable_ticks = self.stable_ticks.saturating_add(1);
        if self.stable_ticks < STABLE_TICKS {
            return RebalanceAction::Idle;
        }
        if self.idle_ticks > 0 {
            self.idle_ticks -= 1;
            return RebalanceAction::Idle;
        }
        self.evaluate_last_move(distribution).unwrap_or_else(|| self.next_action(distribution))
    }

    /// Gives up if the last move had no effect.
    fn evaluate_last_move(&mut self, distribution: Distribution) -> Option<RebalanceAction> {
        let (surplus, moved_before) = self.last_move.take()?;
        let moved = distribution.moved.saturating_sub(moved_before);
        self.has_effect = (surplus - distribution.surplus()) * EFFECT_DIVISOR >= moved as i64;
        if self.has_effect {
            self.backoff = 0;
            return None;
        }
        self.backoff = (self.backoff * 2).clamp(BACKOFF_TICKS_MIN, BACKOFF_TICKS_MAX);
        self.idle_ticks = self.backoff;
        Some(RebalanceAction::BackOff { moved, backoff_ticks: self.backoff })
    }

    fn next_action(&mut self, distribution: Distribution) -> RebalanceAction {
        let average = distribution.average();
        let threshold = match self.has_effect {
            true => average + average / STOP_DIVISOR,
            false => average + (average / START_DIVISOR).max(SURPLUS_MIN),
        };
        if distribution.local <= threshold {
            self.has_effect = false;
            return RebalanceAction::Idle;
        }
        if !distribution.is_most_loaded {
            return RebalanceAction::Idle;
        }
        let clients = match self.has_effect {
            true => (distribution.local / BATCH_DIVISOR).max(1).min(distribution.local - threshold),
            false => (distribution.local / PROBE_DIVISOR).max(PROBE_MIN),
        };
        // One look for moving, and one for arriving.
        self.idle_ticks = 1;
        self.last_move = Some((distribution.surplus(), distribution.moved));
        RebalanceAction::Move { clients, surplus: distribution.surplus() }
    }
}

#[cfg(test)]
mod tests;
