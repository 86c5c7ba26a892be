//! The faults of processes and their network, and what is still promised during each.
use std::fmt;

use clap::ValueEnum;

use crate::cluster::conditions::Direction;

/// Up to this percentage of lost datagrams, no node is taken for dead.
pub(super) const TOLERATED_LOSS_PERCENT: u64 = 3;

/// Kinds of faults, as the summary counts them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(super) enum FaultClass {
    /// `kill -9` of fewer nodes than there are copies.
    Kill,
    /// SIGSTOP, and SIGCONT later.
    Pause,
    /// One or two nodes and the others can't reach each other.
    FullCut,
    /// Two nodes can't reach each other; all others can.
    PartialCut,
    /// One node hears nothing of the others, or the others nothing of it.
    OneWayCut,
    /// Packets between nodes get lost at random.
    Loss,
    /// A node gets little of the CPU.
    Starvation,
    /// A node can open no more files and connections, and clients come.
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

/// A fault, the nodes that it hits, and how long it lasts. All of it is drawn from the seed.
#[derive(Clone, Debug)]
pub(super) enum Fault {
    Kill {
        nodes: Vec<usize>,
        /// Whether they start again before any node can have noticed, rather than after repair.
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
        /// How much of the time it may run.
        percent: u64,
        duration_ms: u64,
    },
    FileExhaustion {
        node: usize,
        duration_ms: u64,
    },
    Reconnects,
}

/// A second fault while another one lasts.
#[derive(Clone, Copy, Debug)]
pub(super) enum ConcurrentFault {
    /// `kill -9` of a node; it is started again once the other fault is over.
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

/// A fault, and what happens when it has lasted for some time.
#[derive(Clone, Debug)]
pub(super) struct RoundFaults {
    pub(super) fault: Fault,
    pub(super) concurrent: Option<(u64, ConcurrentFault)>,
}

impl RoundFaults {
    /// [`Fault::may_split_brain`] of both together. The heir of a killed node may not reach the nodes that hold what
    /// that one held, and then serves without it.
    pub(super) fn may_split_brain(&self) -> bool {
        self.fault.may_split_brain() || self.kills_during_partition()
    }

    /// [`Fault::may_lose_positions`] of both together.
    pub(super) fn may_lose_positions(&self) -> bool {
        self.fault.may_lose_positions() || self.kills_during_partition()
    }

    fn kills_during_partition(&self) -> bool {
        matches!(self.concurrent, Some((_, ConcurrentFault::Kill { .. })))
            && self.fault.may_break_links()
    }
}

impl Fault {
    /// How long it lasts, if it does, in milliseconds.
    pub(super) fn duration_ms(&self) -> Option<u64> {
        match self {
            Self::Pause { duration_ms, .. }
            | Self::FullPartition { duration_ms, .. }
            | Self::PartialPartition { duration_ms, .. }
            | Self::OneWayPartition { duration_ms, .. }
            | Self::Loss { duration_ms, .. }
            | Self::Starvation { duration_ms, .. }
            | Self::FileExhaustion { duration_ms, .. } => Some(*duration_ms),
            Self::Kill { .. } | Self::Reconnects => None,
        }
    }

    /// The nodes to which it happens.
    pub(super) fn nodes(&self) -> Vec<usize> {
        match self {
            Self::Kill { nodes, .. } => nodes.clone(),
            Self::FullPartition { side, .. } => side.clone(),
            Self::PartialPartition { one, other, .. } => vec![*one, *other],
            Self::Pause { node, .. }
            | Self::OneWayPartition { node, .. }
            | Self::Starvation { node, .. }
            | Self::FileExhaustion { node, .. } => vec![*node],
            Self::Loss { .. } | Self::Reconnects => vec![],
        }
    }

    /// Whether two living nodes may be unable to hear each other.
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
            Self::FileExhaustion { .. } => FaultClass::Files,
            Self::Reconnects => FaultClass::Reconnects,
        }
    }

    /// Whether a living node may be taken for dead, so that two nodes serve a slot without knowing of each
    /// other. Publications that both accepted may come again and in another order, and none is lost.
    pub(super) fn may_split_brain(&self) -> bool {
        match self {
            Self::Pause { .. }
            | Self::FullPartition { .. }
            | Self::OneWayPartition { .. }
            | Self::Starvation { .. } => true,
            Self::Loss { percent, .. } => *percent > TOLERATED_LOSS_PERCENT,
            Self::Kill { .. }
            | Self::PartialPartition { .. }
            | Self::FileExhaustion { .. }
            | Self::Reconnects => false,
        }
    }

    /// Whether a client may be told that its position is lost: a client that moves from one part to the other
    /// has a position that no node there can know.
    pub(super) fn may_lose_positions(&self) -> bool {
        match self {
            Self::FullPartition { side, .. } => side.len() > 1,
            Self::OneWayPartition { .. } => true,
            _ => false,
        }
    }
}
