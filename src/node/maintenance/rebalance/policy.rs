//! The policy by which a node moves clients to other nodes. It is called at a fixed interval (a tick), reads no clock
//! and does no I/O.
//!
//! A node with far more clients than the average moves some, waits one tick for them to reconnect, and compares. If
//! most came back, it backs off. That happens when clients know only this node, or when the load balancer uses sticky
//! sessions.
use orbweb_api::{NodeReport, NodeState, ServingState};

/// A node moves no clients unless it has this many more than the average.
pub(super) const SURPLUS_MIN: u64 = 25;
/// A node starts to move clients when it exceeds the average by 1/`START_DIVISOR`, and stops at 1/`STOP_DIVISOR`. This
/// hysteresis keeps nodes from moving clients back and forth.
const START_DIVISOR: u64 = 4;
const STOP_DIVISOR: u64 = 10;
/// The view must be unchanged for this many ticks, because clients and nodes are still reconnecting after a restart.
const STABLE_TICKS: u32 = 3;
/// A node moves one in this many of its clients per step.
const BATCH_DIVISOR: u64 = 10;
/// The first step is a probe for whether moving has an effect. It moves one in this many clients, but at least
/// `PROBE_MIN`.
const PROBE_DIVISOR: u64 = 50;
const PROBE_MIN: u64 = 20;
/// Moving has an effect if the surplus shrinks by at least one for this many moved clients. A load balancer that
/// ignores connection counts sends up to half of them back.
const EFFECT_DIVISOR: i64 = 4;
/// The backoff in ticks after a move without effect. It doubles with each further one.
const BACKOFF_TICKS_MIN: u32 = 60;
const BACKOFF_TICKS_MAX: u32 = 960;

/// The distribution of clients in a cluster in which every node serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Distribution {
    /// Hash of the view, on which all nodes agree.
    view: u64,
    nodes: u64,
    /// The number of clients on this node.
    local: u64,
    /// The number of clients on all nodes, including this one.
    total: u64,
    /// Whether no node has more clients than this one. Only the most loaded node moves clients: if several did, none
    /// could measure the effect of its own moves.
    is_most_loaded: bool,
    /// The number of clients that this node has moved since startup.
    moved: u64,
}

/// The action until the next tick.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RebalanceAction {
    /// Move no clients.
    Idle,
    /// Move this many clients, because this node has `surplus` more than the average.
    Move { clients: u64, surplus: i64 },
    /// Move no clients for `backoff_ticks` ticks, because most of the moved clients came back.
    BackOff { moved: u64, backoff_ticks: u32 },
}

/// Decides at each tick how many clients this node moves.
#[derive(Debug, Default)]
pub(super) struct RebalancePolicy {
    view: u64,
    /// Ticks since the view last changed or a node last didn't serve.
    stable_ticks: u32,
    /// The remaining ticks to stay idle.
    idle_ticks: u32,
    /// The surplus and the number of moved clients before the last move, while its effect is unknown.
    last_move: Option<(i64, u64)>,
    /// Whether moved clients reconnect to other nodes.
    has_effect: bool,
    /// The last backoff in ticks, or 0 if there was none.
    backoff: u32,
}

impl Distribution {
    /// Builds the distribution from the reports of all nodes, with this node's first. Returns `None` if there are no
    /// other nodes, or if one is joining, leaving, not serving or unresponsive.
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
        // GatewayWorker clients are never moved.
        let movable = |report: &NodeReport| {
            report.connections.saturating_sub(report.gatewayworker_clients.unwrap_or(0))
        };
        Some(Self {
            view: u64::from_str_radix(&local.view_hash, 16).ok()?,
            nodes: reports.len() as u64,
            local: movable(local),
            total: reports.iter().map(movable).sum(),
            is_most_loaded: others.iter().all(|other| movable(other) <= movable(local)),
            moved,
        })
    }

    fn average(&self) -> u64 {
        self.total / self.nodes
    }

    /// How many more clients this node has than the average.
    fn surplus(&self) -> i64 {
        self.local as i64 - self.average() as i64
    }
}

impl RebalancePolicy {
    /// Decides what to do until the next tick. Pass `None` if not all nodes serve, or if no clients should be moved for
    /// another reason.
    pub(super) fn observe(&mut self, distribution: Option<Distribution>) -> RebalanceAction {
        let Some(distribution) = distribution else {
            (self.stable_ticks, self.last_move) = (0, None);
            return RebalanceAction::Idle;
        };
        if distribution.view != self.view {
            // The results of earlier moves don't apply to the new view.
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

    /// Backs off if the last move had no effect.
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
        // One tick to move the clients, and one for them to reconnect.
        self.idle_ticks = 1;
        self.last_move = Some((distribution.surplus(), distribution.moved));
        RebalanceAction::Move { clients, surplus: distribution.surplus() }
    }
}

#[cfg(test)]
mod tests;
