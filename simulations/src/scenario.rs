//! The names of all scenarios.
use std::fmt;

use clap::ValueEnum;

/// A scenario selects the faults that a run may have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Scenario {
    /// Nodes that serve GatewayWorker applications crash, pause, restart and leave. Workers must get exactly one close
    /// event for each client of a dead node.
    Closings,
    /// Processes subscribe and publish on the bus while packets are lost, links fail, and nodes crash and join. Each
    /// subscriber must receive each message once and in order, or be notified of the gap.
    Bus,
    /// Whole nodes: no faults.
    Smoke,
    /// Whole nodes: owners lose power, and restart after their slots are repaired.
    KillOwner,
    /// Whole nodes: nodes with clients lose power, and restart at once.
    KillGateway,
    /// Whole nodes: a node loses power while it claims slots.
    KillClaimant,
    /// Whole nodes: each node leaves and restarts.
    RollingRestart,
    /// Whole nodes: leaving nodes lose power.
    KillLeaving,
    /// Whole nodes: one node joins, then another.
    Join,
    /// Whole nodes: five nodes join at once.
    JoinFive,
    /// Whole nodes: two nodes are cut off while they join.
    CutOffJoin,
    /// Whole nodes: as many nodes as `bootstrap_expect` are cut off while they join.
    CutOffQuorum,
    /// Whole nodes: two nodes are cut off while they join, accept writes, and restart.
    CutOffLayout,
    /// Whole nodes: the only member dies while a second node joins.
    LoneJoiner,
    /// Whole nodes: fifty nodes start at once, and owners lose power.
    Fifty,
    /// Whole nodes: all clients are disconnected at once, and reconnect.
    ReconnectStorm,
    /// Whole nodes: some clients stall for a while.
    SlowClients,
    /// Whole nodes: one node is isolated.
    IsolateOne,
    /// Whole nodes: one node loses all inbound traffic, another all outbound traffic.
    OneWay,
    /// Whole nodes: the link between two nodes fails and recovers repeatedly.
    FlappingLink,
    /// Whole nodes: the network of one node drops out repeatedly.
    Blips,
    /// Whole nodes: the link between two nodes has a high latency.
    SlowLink,
    /// Whole nodes: a node joins and two leave at once, over links with little bandwidth.
    NarrowLinks,
    /// Whole nodes: a network partition with two sides.
    SplitHalves,
    /// Whole nodes: a network partition with three sides.
    ThreeWay,
    /// Whole nodes: a partition with two sides, each of which accepts more publications than histories retain.
    Overflow,
    /// Whole nodes: one node is isolated, and later an owner loses power.
    Aftermath,
    /// Whole nodes: after a partition, all clients reconnect while one link is down.
    LateResume,
    /// Whole nodes: all replicas of a stream are away for so long that the others start a new one.
    LostStream,
    /// Whole nodes: all replicas of a connected user's record, and of some quiet rooms, are away.
    QuietRooms,
    /// Whole nodes: far more clients log in and subscribe at once than the engines can serve in time.
    Crowd,
    /// Whole nodes: the sides of a partition change several times before it heals.
    ChangingSides,
    /// Whole nodes: a partition with two sides, and one node that reaches both.
    Bridge,
    /// Whole nodes: a lossy network.
    Loss,
    /// Whole nodes: a very lossy network.
    HeavyLoss,
    /// Whole nodes: a network that duplicates and reorders datagrams.
    Disorder,
    /// Whole nodes: all traffic of one node stalls for a while.
    Standstill,
    /// Whole nodes: processes are paused and resumed.
    Pause,
    /// Whole nodes: processes are starved of CPU.
    Starvation,
    /// Whole nodes: the host of one node, or of all, freezes repeatedly.
    Freezes,
    /// Whole nodes: all processes are starved of CPU at once.
    Overload,
    /// Whole nodes: one node stalls repeatedly, and the disk of another one hangs.
    SlowNode,
    /// Whole nodes: each of three zones loses power in turn.
    ZoneLoss,
    /// Whole nodes: all clients are in one channel.
    HotChannel,
    /// Whole nodes: the owners of user attributes lose power or leave.
    Records,
    /// Whole nodes: Redis clients run scripts and transactions under kills, pauses and partitions.
    Databases,
    /// Whole nodes: the same, while databases are sharded and made whole again.
    Conversion,
    /// Whole nodes: writes and moves of keys arrive late in a conversion.
    LateMoves,
    /// Whole nodes: backups and scans run beside conversions.
    MovingKeys,
    /// Whole nodes: a conversion doesn't fit into the memory of its target.
    FullTarget,
    /// Whole nodes: clocks are skewed and jump.
    Clocks,
    /// Whole nodes: clients connect and sign in while the replicas of their records are away.
    Logins,
    /// Whole nodes: the devices of a GatewayWorker application lose their node, and log in again.
    PhpDevices,
    /// Whole nodes: all replicas of some revocations are lost for good.
    LostRecords,
    /// Whole nodes: a foreign cluster runs on the same network.
    Strangers,
    /// Whole nodes: nodes with an incompatible configuration try to join.
    Misfits,
    /// Whole nodes: a copied disk starts, and another cluster reuses a member's address.
    Lookalikes,
    /// Whole nodes: a rolling upgrade to another version.
    Upgrade,
    /// Whole nodes: a rolling restart with another replication factor.
    OtherCopies,
    /// Whole nodes: all nodes are stopped at once and restarted.
    Outage,
    /// Whole nodes: nodes are replaced, renamed, scaled, rebooted and restored as fast as `/readyz` allows.
    Orchestrator,
    /// Whole nodes: all nodes lose power, while disks are full, failing, slow, lost, corrupted or outdated.
    Disks,
    /// Whole nodes: a random plan of many faults, derived from the seed.
    Swarm,
}

impl Scenario {
    /// The scenarios that run one component of each node.
    pub(crate) const COMPONENT: [Self; 2] = [Self::Closings, Self::Bus];
    /// The whole-node scenarios, without [`Self::Fifty`], which takes ten times as long.
    pub(crate) const WHOLE_NODE: [Self; 60] = [
        Self::Smoke,
        Self::KillOwner,
        Self::KillGateway,
        Self::KillClaimant,
        Self::RollingRestart,
        Self::KillLeaving,
        Self::Join,
        Self::JoinFive,
        Self::CutOffJoin,
        Self::CutOffQuorum,
        Self::CutOffLayout,
        Self::LoneJoiner,
        Self::ReconnectStorm,
        Self::SlowClients,
        Self::IsolateOne,
        Self::OneWay,
        Self::FlappingLink,
        Self::Blips,
        Self::SlowLink,
        Self::NarrowLinks,
        Self::SplitHalves,
        Self::ThreeWay,
        Self::Overflow,
        Self::Aftermath,
        Self::LateResume,
        Self::LostStream,
        Self::QuietRooms,
        Self::Crowd,
        Self::ChangingSides,
        Self::Bridge,
        Self::Loss,
        Self::HeavyLoss,
        Self::Disorder,
        Self::Standstill,
        Self::Pause,
        Self::Starvation,
        Self::Freezes,
        Self::Overload,
        Self::SlowNode,
        Self::ZoneLoss,
        Self::HotChannel,
        Self::Records,
        Self::Databases,
        Self::Conversion,
        Self::LateMoves,
        Self::MovingKeys,
        Self::FullTarget,
        Self::Clocks,
        Self::Logins,
        Self::PhpDevices,
        Self::LostRecords,
        Self::Strangers,
        Self::Misfits,
        Self::Lookalikes,
        Self::Upgrade,
        Self::OtherCopies,
        Self::Outage,
        Self::Orchestrator,
        Self::Disks,
        Self::Swarm,
    ];

    pub(crate) fn is_whole_node(self) -> bool {
        !Self::COMPONENT.contains(&self)
    }

    /// Whether it chooses by itself if nodes have disks, because it needs nodes that forget. In all other scenarios, they
    /// have disks with every second seed.
    pub(crate) fn decides_on_disks(self) -> bool {
        matches!(
            self,
            Self::CutOffJoin
                | Self::CutOffQuorum
                | Self::CutOffLayout
                | Self::LoneJoiner
                | Self::LostRecords
                | Self::Orchestrator
        )
    }

    /// Whether it also checks channels without history. These scenarios keep a running node away for less than 10 s.
    pub(crate) fn has_ephemeral_workload(self) -> bool {
        matches!(
            self,
            Self::KillOwner
                | Self::KillClaimant
                | Self::RollingRestart
                | Self::JoinFive
                | Self::FlappingLink
                | Self::Loss
                | Self::Standstill
                | Self::Pause
                | Self::Starvation
                | Self::Overload
                | Self::SlowNode
        )
    }

    /// Whether two sides of a partition may serve without knowing of each other. In `swarm`, the plan decides that.
    pub(crate) fn may_partition(self) -> bool {
        matches!(
            self,
            Self::IsolateOne
                | Self::CutOffJoin
                | Self::CutOffQuorum
                | Self::CutOffLayout
                | Self::LoneJoiner
                | Self::Blips
                | Self::Freezes
                | Self::OneWay
                | Self::SplitHalves
                | Self::ThreeWay
                | Self::Overflow
                | Self::Aftermath
                | Self::LateResume
                | Self::LostStream
                | Self::QuietRooms
                | Self::ChangingSides
                | Self::HeavyLoss
                | Self::Standstill
                | Self::Pause
                | Self::Starvation
                | Self::Overload
                | Self::SlowNode
                | Self::Logins
                | Self::LostRecords
                | Self::Databases
                | Self::Conversion
                | Self::Orchestrator
        )
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("no scenario is hidden from the command line");
        f.write_str(value.get_name())
    }
}
