//! The faults of a plan, and their effect on the network while they are active.
use std::fmt;

use crate::harness::conditions::{Conditions, DirectedLink, Direction, NetworkQuality};
use crate::harness::setup::node_name;
use crate::whole_nodes::disks::DamagedDisk;
use simulator::disk::Fault;

/// The fault that a step injects.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum PlannedFault {
    /// A machine loses power. The node restarts at the end of the step.
    Kill(usize),
    /// A node drains. It restarts at the end of the step, or after the drain if that takes longer.
    Drain(usize),
    /// An extra node joins, and drains at the end of the step.
    Join(usize),
    /// All machines lose power, and one disk may be damaged. The nodes restart at the end of the step.
    PowerLoss { damaged: Option<DamagedDisk> },
    /// The disk of a machine has a fault.
    Disk(usize, Fault),
    /// Some nodes are partitioned from all others.
    Partition(Vec<usize>, Direction),
    /// The link between two nodes alternates between down and up.
    Flap { one: usize, other: usize, interval_ms: u64 },
    /// The link between two nodes has additional latency.
    SlowLink { one: usize, other: usize, extra_ms: u64 },
    /// The network quality is degraded on all links.
    BadNetwork(NetworkQuality),
    /// A machine's sockets stall. The queued datagrams are released at the end of the step.
    Stall(usize),
    /// A process is paused until the end of the step.
    Pause(usize),
    /// All client connections are severed. With `half_open`, the nodes don't notice.
    SeverClients { half_open: bool },
}

/// The classes of faults. A plan uses some of them, and shrinking tries to remove whole classes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum FaultClass {
    Kill,
    Drain,
    Join,
    PowerLoss,
    Disk,
    Isolate,
    OneWay,
    Halves,
    Flap,
    SlowLink,
    Loss,
    Reordering,
    Stall,
    Pause,
    SeverClients,
}

impl PlannedFault {
    pub(crate) fn class(&self) -> FaultClass {
        match self {
            Self::Kill(_) => FaultClass::Kill,
            Self::Drain(_) => FaultClass::Drain,
            Self::Join(_) => FaultClass::Join,
            Self::PowerLoss { .. } => FaultClass::PowerLoss,
            Self::Disk(..) => FaultClass::Disk,
            Self::Partition(_, Direction::Inbound | Direction::Outbound) => FaultClass::OneWay,
            Self::Partition(side, Direction::Both) if side.len() == 1 => FaultClass::Isolate,
            Self::Partition(_, Direction::Both) => FaultClass::Halves,
            Self::Flap { .. } => FaultClass::Flap,
            Self::SlowLink { .. } => FaultClass::SlowLink,
            Self::BadNetwork(quality) if quality.loss > 0 => FaultClass::Loss,
            Self::BadNetwork(_) => FaultClass::Reordering,
            Self::Stall(_) => FaultClass::Stall,
            Self::Pause(_) => FaultClass::Pause,
            Self::SeverClients { .. } => FaultClass::SeverClients,
        }
    }

    /// Whether a node's replicas are lost.
    pub(crate) fn loses_node(&self) -> bool {
        let damaged = matches!(self, Self::PowerLoss { damaged: Some(_) });
        damaged || matches!(self, Self::Kill(_) | Self::Drain(_) | Self::Join(_))
    }

    /// The node whose process exits or starts.
    pub(crate) fn process(&self) -> Option<usize> {
        match self {
            Self::Kill(node) | Self::Drain(node) | Self::Join(node) => Some(*node),
            _ => None,
        }
    }

    /// Whether nodes must replicate data afterwards.
    pub(crate) fn needs_replication(&self) -> bool {
        self.process().is_some() || matches!(self, Self::PowerLoss { .. } | Self::Disk(..))
    }

    /// Whether some nodes are unreachable from all others, or can't reach any of them.
    pub(crate) fn isolates_nodes(&self) -> bool {
        matches!(self, Self::Partition(..) | Self::Stall(_) | Self::Pause(_))
    }

    /// The link that flaps, if any.
    pub(crate) fn flapping_link(&self) -> Option<DirectedLink> {
        match self {
            Self::Flap { one, other, .. } => {
                Some(DirectedLink { from: *one.min(other), to: *one.max(other) })
            }
            _ => None,
        }
    }

    /// Restricts the fault to a cluster of this size. Returns whether it still applies.
    pub(super) fn restrict_to(&mut self, nodes: usize) -> bool {
        match self {
            Self::Kill(node)
            | Self::Drain(node)
            | Self::Stall(node)
            | Self::Pause(node)
            | Self::Disk(node, _) => *node < nodes,
            Self::Partition(side, _) => {
                side.retain(|node| *node < nodes);
                !side.is_empty() && side.len() < nodes
            }
            Self::Flap { one, other, .. } | Self::SlowLink { one, other, .. } => {
                *one < nodes && *other < nodes
            }
            Self::PowerLoss { damaged } => {
                *damaged = damaged.filter(|disk| disk.node < nodes);
                true
            }
            Self::Join(_) | Self::BadNetwork(_) | Self::SeverClients { .. } => true,
        }
    }

    /// The interval at which the fault toggles, if it does.
    pub(crate) fn toggle_interval_ms(&self) -> Option<u64> {
        match self {
            Self::Flap { interval_ms, .. } => Some(*interval_ms),
            _ => None,
        }
    }

    /// Applies the fault to the network conditions, `elapsed_ms` after its start.
    pub(crate) fn apply(&self, elapsed_ms: u64, machines: usize, conditions: &mut Conditions) {
        match self {
            Self::Partition(side, direction) => conditions.partition(side, machines, *direction),
            Self::Flap { one, other, interval_ms }
                if (elapsed_ms / interval_ms).is_multiple_of(2) =>
            {
                conditions.block_link(*one, *other);
            }
            Self::SlowLink { one, other, extra_ms } => {
                conditions.slow_link(*one, *other, *extra_ms)
            }
            Self::BadNetwork(quality) => conditions.quality = conditions.quality.worst_of(*quality),
            Self::Stall(node) => _ = conditions.stalled.insert(*node),
            Self::Pause(node) => _ = conditions.paused.insert(*node),
            _ => {}
        }
    }
}

impl fmt::Display for PlannedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Kill(node) => write!(f, "kill {}", node_name(*node)),
            Self::Drain(node) => write!(f, "drain {}", node_name(*node)),
            Self::Join(node) => write!(f, "join {}", node_name(*node)),
            Self::PowerLoss { damaged: None } => write!(f, "power loss of all nodes"),
            Self::PowerLoss { damaged: Some(DamagedDisk { node, damage }) } => {
                write!(f, "power loss of all nodes, and {} {damage}", node_name(*node))
            }
            Self::Disk(node, fault) => write!(f, "the disk of {}: {fault:?}", node_name(*node)),
            Self::Partition(side, direction) => {
                let names: Vec<String> = side.iter().map(|node| node_name(*node)).collect();
                let suffix = match direction {
                    Direction::Both => "",
                    Direction::Inbound => ", inbound only",
                    Direction::Outbound => ", outbound only",
                };
                write!(f, "partition {}{suffix}", names.join(" "))
            }
            Self::Flap { one, other, interval_ms } => {
                write!(f, "flap {}–{} every {interval_ms} ms", node_name(*one), node_name(*other))
            }
            Self::SlowLink { one, other, extra_ms } => {
                write!(f, "slow {}–{} by {extra_ms} ms", node_name(*one), node_name(*other))
            }
            Self::BadNetwork(NetworkQuality {
                latency_ms: (_, max),
                loss,
                duplication,
                reordering,
            }) => {
                let percent = |per_10_000: &u32| f64::from(*per_10_000) / 100.0;
                let (loss, duplication, reordering) =
                    (percent(loss), percent(duplication), percent(reordering));
                write!(
                    f,
                    "{loss} % lost, {duplication} % duplicated, {reordering} % reordered, up to {max} ms"
                )
            }
            Self::Stall(node) => write!(f, "stall {}", node_name(*node)),
            Self::Pause(node) => write!(f, "pause {}", node_name(*node)),
            Self::SeverClients { half_open: true } => write!(f, "sever clients, half-open"),
            Self::SeverClients { half_open: false } => write!(f, "sever clients"),
        }
    }
}
