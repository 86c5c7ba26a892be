//! The faults that a step may be, and what each does to the network while it lasts.
use std::fmt;

use crate::cluster::conditions::{Conditions, DirectedLink, Direction, NetworkQuality};
use crate::cluster::disks::DiskDamage;
use crate::cluster::setup::node_name;
use crate::disk::Fault;

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum PlannedFault {
    /// A machine loses its power. At the end, a new process of the same name starts.
    Kill(usize),
    /// A node leaves. A new process of its name starts at the end, or when the node has left.
    Drain(usize),
    /// One more node joins, and leaves at the end.
    Join(usize),
    /// All machines lose their power, and the disk of one of them is harmed. At the end, new processes start.
    PowerLoss { damaged: Option<(usize, DiskDamage)> },
    /// The disk of a machine has a fault.
    Disk(usize, Fault),
    /// Some nodes are cut off from all others.
    Partition(Vec<usize>, Direction),
    /// The link between two nodes is cut and whole, in turn.
    Flap { one: usize, other: usize, interval_ms: u64 },
    /// Datagrams between two nodes take longer.
    SlowLink { one: usize, other: usize, extra_ms: u64 },
    /// The weather is bad for all datagrams.
    BadNetwork(NetworkQuality),
    /// A machine's sockets stand still. At the end, they go on with what has waited.
    Stall(usize),
    /// A process is stopped, and goes on at the end.
    Pause(usize),
    /// All clients lose their connections. Nodes see that, or (`half_open`) they don't.
    SeverClients { half_open: bool },
}

/// The classes of parts. A seed draws some of them, and shrinking leaves out a class as a whole.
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

    /// Whether a process ends and its copies are gone.
    pub(crate) fn loses_node(&self) -> bool {
        let damaged = matches!(self, Self::PowerLoss { damaged: Some(_) });
        damaged || matches!(self, Self::Kill(_) | Self::Drain(_) | Self::Join(_))
    }

    /// The process that ends or begins.
    pub(crate) fn process(&self) -> Option<usize> {
        match self {
            Self::Kill(node) | Self::Drain(node) | Self::Join(node) => Some(*node),
            _ => None,
        }
    }

    /// Whether nodes must make copies afterwards.
    pub(crate) fn needs_replication(&self) -> bool {
        self.process().is_some() || matches!(self, Self::PowerLoss { .. } | Self::Disk(..))
    }

    /// Whether some nodes can't be reached by any other, or can't reach any.
    pub(crate) fn isolates_nodes(&self) -> bool {
        matches!(self, Self::Partition(..) | Self::Stall(_) | Self::Pause(_))
    }

    /// The link that is cut at times.
    pub(crate) fn flapping_link(&self) -> Option<DirectedLink> {
        match self {
            Self::Flap { one, other, .. } => Some((*one.min(other), *one.max(other))),
            _ => None,
        }
    }

    /// Leaves only what can happen to so many nodes. Returns whether anything can.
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
                *damaged = damaged.filter(|(node, _)| *node < nodes);
                true
            }
            Self::Join(_) | Self::BadNetwork(_) | Self::SeverClients { .. } => true,
        }
    }

    /// How often the network changes while it lasts, if it does.
    pub(crate) fn toggle_interval_ms(&self) -> Option<u64> {
        match self {
            Self::Flap { interval_ms, .. } => Some(*interval_ms),
            _ => None,
        }
    }

    /// Adds what it does to the network after so much time.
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
            Self::PowerLoss { damaged: None } => write!(f, "power loss of all"),
            Self::PowerLoss { damaged: Some((node, damage)) } => {
                write!(f, "power loss of all, and {} {damage}", node_name(*node))
            }
            Self::Disk(node, fault) => write!(f, "the disk of {}: {fault:?}", node_name(*node)),
            Self::Partition(side, direction) => {
                let names: Vec<String> = side.iter().map(|node| node_name(*node)).collect();
                let suffix = match direction {
                    Direction::Both => "",
                    Direction::Inbound => ", deaf",
                    Direction::Outbound => ", mute",
                };
                write!(f, "cut off {}{suffix}", names.join(" "))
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
                    "{loss} % lost, {duplication} % twice, {reordering} % overtake, to {max} ms"
                )
            }
            Self::Stall(node) => write!(f, "still {}", node_name(*node)),
            Self::Pause(node) => write!(f, "pause {}", node_name(*node)),
            Self::SeverClients { half_open: true } => write!(f, "cut clients, half open"),
            Self::SeverClients { half_open: false } => write!(f, "cut clients"),
        }
    }
}
