//! Process and network faults, and the guarantees that hold during each.
use std::fmt;

use clap::ValueEnum;

use crate::harness::conditions::{Direction, TOLERATED_LOSS_PERCENT};
use crate::harness::starvation::Overload;

/// The classes of faults, as the summary counts them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(super) enum FaultClass {
    /// `kill -9` of fewer nodes than the replication factor.
    Kill,
    /// SIGSTOP, and later SIGCONT.
    Pause,
    /// One or two nodes are partitioned from the others.
    FullCut,
    /// Two nodes can't reach each other; all other links work.
    PartialCut,
    /// One node's inbound or outbound traffic is dropped.
    OneWayCut,
    /// Random packet loss between nodes.
    Loss,
    /// A node gets little CPU time.
    Starvation,
    /// All nodes get little CPU time.
    Overload,
    /// A node runs out of file descriptors while clients connect.
    Files,
    /// All clients lose their connections at once.
    Reconnects,
}

impl fmt::Display for FaultClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value();
        f.write_str(value.as_ref().map_or("", |value| value.get_name()))
    }
}

/// A fault with its target nodes and duration, all generated from the seed.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    Kill {
        nodes: Vec<usize>,
        /// Whether the nodes restart before any peer can detect the failure, instead of after re-replication.
        restart_immediately: bool,
    },
    Pause {
        node: usize,
        duration_ms: u64,
    },
    FullPartition {
        side: Vec<usize>,
        duration_ms: u64,
    },
    PartialPartition {
        one: usize,
        other: usize,
        duration_ms: u64,
    },
    OneWayPartition {
        node: usize,
        direction: Direction,
        duration_ms: u64,
    },
    Loss {
        percent: u64,
        duration_ms: u64,
    },
    Starvation {
        node: usize,
        /// The share of the time in which the node may run.
        percent: u64,
        duration_ms: u64,
    },
    Overload(Overload),
    FileExhaustion {
        node: usize,
        duration_ms: u64,
    },
    Reconnects,
}

/// A second fault that is injected while another one is active.
#[derive(Clone, Copy, Debug)]
pub(super) enum ConcurrentFault {
    /// `kill -9` of a node. It restarts after the other fault.
    Kill { node: usize },
    /// All clients lose their connections at once.
    Reconnects,
}

impl ConcurrentFault {
    pub(super) fn class(self) -> FaultClass {
        match self {
            Self::Kill { .. } => FaultClass::Kill,
            Self::Reconnects => FaultClass::Reconnects,
        }
    }
}

/// A fault that is injected while the main one lasts.
#[derive(Clone, Copy, Debug)]
pub(super) struct DelayedFault {
    /// From the start of the main fault.
    pub(super) delay_ms: u64,
    pub(super) fault: ConcurrentFault,
}

/// The faults of a round: the main fault, and an optional concurrent one.
#[derive(Clone, Debug)]
pub(super) struct RoundFaults {
    pub(super) fault: Fault,
    pub(super) concurrent: Option<DelayedFault>,
}

impl RoundFaults {
    /// [`Fault::may_split_brain`] for both faults combined. The successor of a killed node may be unable to reach that node's
    /// other replicas, and then serves without their data.
    pub(super) fn may_split_brain(&self) -> bool {
        self.fault.may_split_brain() || self.kills_during_partition()
    }

    /// [`Fault::may_lose_positions`] for both faults combined.
    pub(super) fn may_lose_positions(&self) -> bool {
        self.fault.may_lose_positions() || self.kills_during_partition()
    }

    fn kills_during_partition(&self) -> bool {
        matches!(self.concurrent, Some(DelayedFault { fault: ConcurrentFault::Kill { .. }, .. }))
            && self.fault.may_break_links()
    }
}

impl Fault {
    /// The duration in milliseconds, or `None` for a fault that has no concurrent one.
    pub(super) fn duration_ms(&self) -> Option<u64> {
        match self {
            Self::Pause { duration_ms, .. }
            | Self::FullPartition { duration_ms, .. }
            | Self::PartialPartition { duration_ms, .. }
            | Self::OneWayPartition { duration_ms, .. }
            | Self::Loss { duration_ms, .. }
            | Self::Starvation { duration_ms, .. }
            | Self::FileExhaustion { duration_ms, .. } => Some(*duration_ms),
            Self::Kill { .. } | Self::Overload(_) | Self::Reconnects => None,
        }
    }

    /// The target nodes.
    pub(super) fn nodes(&self) -> Vec<usize> {
        match self {
            Self::Kill { nodes, .. } => nodes.clone(),
            Self::FullPartition { side, .. } => side.clone(),
            Self::PartialPartition { one, other, .. } => vec![*one, *other],
            Self::Pause { node, .. }
            | Self::OneWayPartition { node, .. }
            | Self::Starvation { node, .. }
            | Self::FileExhaustion { node, .. } => vec![*node],
            Self::Loss { .. } | Self::Overload(_) | Self::Reconnects => vec![],
        }
    }

    /// Whether two live nodes may be unable to reach each other.
    fn may_break_links(&self) -> bool {
        self.may_split_brain() || matches!(self, Self::PartialPartition { .. })
    }

    pub(super) fn class(&self) -> FaultClass {
        match self {
            Self::Kill { .. } => FaultClass::Kill,
            Self::Pause { .. } => FaultClass::Pause,
            Self::FullPartition { .. } => FaultClass::FullCut,
            Self::PartialPartition { .. } => FaultClass::PartialCut,
            Self::OneWayPartition { .. } => FaultClass::OneWayCut,
            Self::Loss { .. } => FaultClass::Loss,
            Self::Starvation { .. } => FaultClass::Starvation,
            Self::Overload(_) => FaultClass::Overload,
            Self::FileExhaustion { .. } => FaultClass::Files,
            Self::Reconnects => FaultClass::Reconnects,
        }
    }

    /// Whether a live node may be declared dead, so that two nodes serve a slot independently. The publications that
    /// they accept may then be duplicated and reordered, but not lost.
    pub(super) fn may_split_brain(&self) -> bool {
        match self {
            Self::Pause { .. }
            | Self::FullPartition { .. }
            | Self::OneWayPartition { .. }
            | Self::Overload(_)
            | Self::Starvation { .. } => true,
            Self::Loss { percent, .. } => *percent > TOLERATED_LOSS_PERCENT,
            Self::Kill { .. }
            | Self::PartialPartition { .. }
            | Self::FileExhaustion { .. }
            | Self::Reconnects => false,
        }
    }

    /// Whether a client's recovery may fail. A client that moves to the other side of a partition has a position that
    /// no node on that side knows.
    pub(super) fn may_lose_positions(&self) -> bool {
        match self {
            Self::FullPartition { side, .. } => side.len() > 1,
            Self::OneWayPartition { .. } => true,
            _ => false,
        }
    }
}
