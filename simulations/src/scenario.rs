//! The scenarios of the cores, by name.
use std::fmt;

use clap::ValueEnum;

/// The faults that a run may have.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Scenario {
    /// Nodes join and leave while clients publish; nothing fails.
    Moves,
    /// Nodes crash, pause and restart, one at a time; the next when the copies are back. Links lose nothing.
    /// Nothing may be lost or come twice, every position must resume, and every read must be current.
    Crashes,
    /// Nodes join, leave and pause, and are taken for dead; frames are lost and links are cut. No node dies,
    /// so nothing that was acknowledged may be lost.
    Storms,
    /// Everything at once.
    Chaos,
    /// All nodes lose their power at once, again and again, and come back with their disks. What was acknowledged before
    /// the last sync may not be lost, though one disk is.
    Blackouts,
    /// Processes count, take locks and work on queues, under the faults of `crashes`, `storms`, `chaos` or `blackouts`.
    /// With `crashes`, nodes are also cut off, alone or in groups. While one part serves, values must behave as one copy.
    Values,
    /// Nodes that serve applications of GatewayWorker die, pause, restart and leave. Workers must hear once of each
    /// client of a dead node that it is gone.
    Closings,
    /// Processes subscribe and publish on the bus, while letters get lost, links break, and nodes die and join. Each
    /// subscriber must get each message once and in order, or be told that it didn't.
    Bus,
    /// Whole nodes: nothing bad happens.
    Smoke,
    /// Whole nodes: owners lose their power, and come back after repair.
    KillOwner,
    /// Whole nodes: nodes with clients lose their power, and come back at once.
    KillGateway,
    /// Whole nodes: a node that claims slots loses its power during the claim.
    KillClaimant,
    /// Whole nodes: each node leaves and comes back.
    RollingRestart,
    /// Whole nodes: leaving nodes lose their power.
    KillLeaving,
    /// Whole nodes: one node joins, then another.
    Join,
    /// Whole nodes: five nodes join at once.
    JoinFive,
    /// Whole nodes: fifty start at once, and owners lose their power.
    Fifty,
    /// Whole nodes: all clients are cut off at once, and come back.
    ReconnectStorm,
    /// Whole nodes: some clients stand still for a while.
    SlowClients,
    /// Whole nodes: one node is cut off.
    IsolateOne,
    /// Whole nodes: one node hears nothing, another is heard by nobody.
    OneWay,
    /// Whole nodes: the link between two nodes breaks and works, again and again.
    FlappingLink,
    /// Whole nodes: frames between two nodes take long.
    SlowLink,
    /// Whole nodes: two parts are cut off from each other.
    SplitHalves,
    /// Whole nodes: three parts are cut off from each other.
    ThreeWay,
    /// Whole nodes: two parts are cut off from each other, and each takes more publications than are kept.
    Overflow,
    /// Whole nodes: one node is cut off, and later an owner loses its power.
    Aftermath,
    /// Whole nodes: two parts are cut off from each other, and only one node reaches both.
    Bridge,
    /// Whole nodes: a bad network.
    Loss,
    /// Whole nodes: a very bad network.
    HeavyLoss,
    /// Whole nodes: a network that repeats and reorders datagrams.
    Disorder,
    /// Whole nodes: all traffic of one node stands still for a while.
    Standstill,
    /// Whole nodes: processes are stopped, and go on.
    Pause,
    /// Whole nodes: processes get little of the CPU.
    Starvation,
    /// Whole nodes: all clients are in one channel.
    HotChannel,
    /// Whole nodes: owners of users' attributes lose their power or leave.
    Records,
    /// Whole nodes: clocks differ and are set.
    Clocks,
    /// Whole nodes: another cluster runs beside this one.
    Strangers,
    /// Whole nodes: nodes with another configuration try to join.
    Misfits,
    /// Whole nodes: one after the other comes back in another version.
    Upgrade,
    /// Whole nodes: one after the other comes back with another number of copies.
    OtherCopies,
    /// Whole nodes: all are stopped at once and started again.
    Outage,
    /// Whole nodes: disks fill up, fail, are slow, lost, damaged or old, while all nodes lose their power.
    Disks,
    /// Whole nodes: a plan of many faults, drawn from the seed.
    Swarm,
}

impl Scenario {
    /// The scenarios of the cores.
    pub(crate) const STATE_MACHINE: [Self; 8] = [
        Self::Moves,
        Self::Crashes,
        Self::Storms,
        Self::Chaos,
        Self::Blackouts,
        Self::Values,
        Self::Closings,
        Self::Bus,
    ];
    /// The scenarios of whole nodes, without [`Self::Fifty`], which takes ten times as long.
    pub(crate) const WHOLE_NODE: [Self; 35] = [
        Self::Smoke,
        Self::KillOwner,
        Self::KillGateway,
        Self::KillClaimant,
        Self::RollingRestart,
        Self::KillLeaving,
        Self::Join,
        Self::JoinFive,
        Self::ReconnectStorm,
        Self::SlowClients,
        Self::IsolateOne,
        Self::OneWay,
        Self::FlappingLink,
        Self::SlowLink,
        Self::SplitHalves,
        Self::ThreeWay,
        Self::Overflow,
        Self::Aftermath,
        Self::Bridge,
        Self::Loss,
        Self::HeavyLoss,
        Self::Disorder,
        Self::Standstill,
        Self::Pause,
        Self::Starvation,
        Self::HotChannel,
        Self::Records,
        Self::Clocks,
        Self::Strangers,
        Self::Misfits,
        Self::Upgrade,
        Self::OtherCopies,
        Self::Outage,
        Self::Disks,
        Self::Swarm,
    ];

    pub(crate) fn is_whole_node(self) -> bool {
        self == Self::Fifty || Self::WHOLE_NODE.contains(&self)
    }

    /// Whether two parts of the cluster may serve without knowing of each other. In a swarm, the plan decides
    /// that.
    pub(crate) fn may_partition(self) -> bool {
        matches!(
            self,
            Self::IsolateOne
                | Self::OneWay
                | Self::SplitHalves
                | Self::ThreeWay
                | Self::Overflow
                | Self::Aftermath
                | Self::HeavyLoss
                | Self::Standstill
                | Self::Pause
                | Self::Starvation
        )
    }

    /// Whether two nodes never serve a slot at once, and nothing that was acknowledged is lost.
    pub(crate) fn is_strict(self) -> bool {
        matches!(self, Self::Moves | Self::Crashes)
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = self.to_possible_value().expect("none is hidden from the command line");
        f.write_str(value.get_name())
    }
}
