//! Shares the stable membership between the task that computes it, the disk, and the operator's commands.
use std::collections::BTreeSet;
use std::sync::Mutex;

use orbweb_ownership::serving::ServingGate;
use orbweb_protocol::ids::NodeName;
use orbweb_runtime::tasks::lock;

/// A change that the cluster state task applies.
#[derive(Debug)]
pub enum StableChange {
    /// Sets the members: those from before an outage of all nodes, or those that an operator has recovered.
    Replace(BTreeSet<NodeName>),
    /// Removes a member that won't return.
    Forget(NodeName),
}

/// The members on the disk of a node that waits for some of them.
#[derive(Clone, Debug)]
pub struct StartupWait {
    /// All of them, also the live ones.
    pub members: BTreeSet<NodeName>,
    /// Whether the wait has no time limit.
    pub is_blocked: bool,
}

/// The stable membership, and the changes that aren't applied yet.
#[derive(Debug, Default)]
pub struct StableMembership(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    current: BTreeSet<NodeName>,
    newcomers: BTreeSet<NodeName>,
    lacks_members: bool,
    changes: Vec<StableChange>,
    startup_wait: Option<StartupWait>,
    recovered: Option<BTreeSet<NodeName>>,
}

impl StableMembership {
    /// Copies the state of the gate.
    pub fn update(&self, gate: &ServingGate) {
        let state = &mut *lock(&self.0);
        if !state.current.iter().eq(gate.stable()) || !state.newcomers.iter().eq(gate.newcomers()) {
            (state.current, state.newcomers) =
                (gate.stable().cloned().collect(), gate.newcomers().cloned().collect());
        }
        state.lacks_members = gate.lacks_members();
    }

    /// The nodes of which this one must see half: those on its disk while it waits for them, or else the current ones.
    pub fn counted(&self) -> BTreeSet<NodeName> {
        let state = lock(&self.0);
        state
            .startup_wait
            .as_ref()
            .map_or_else(|| &state.current | &state.newcomers, |wait| wait.members.clone())
    }

    /// Whether this node refuses to serve because it sees less than half of them.
    pub fn lacks_members(&self) -> bool {
        lock(&self.0).lacks_members
    }

    /// Returns the current names, sorted.
    pub fn names(&self) -> Vec<NodeName> {
        lock(&self.0).current.iter().cloned().collect()
    }

    /// Queues a change.
    pub fn change(&self, change: StableChange) {
        lock(&self.0).changes.push(change);
    }

    /// Takes the queued changes.
    pub fn take_changes(&self) -> Vec<StableChange> {
        std::mem::take(&mut lock(&self.0).changes)
    }

    /// Records for whom this node waits before it restores its disk.
    pub fn set_startup_wait(&self, wait: Option<StartupWait>) {
        lock(&self.0).startup_wait = wait;
    }

    /// For whom this node waits before it restores its disk.
    pub fn startup_wait(&self) -> Option<StartupWait> {
        lock(&self.0).startup_wait.clone()
    }

    /// Makes these nodes the whole cluster.
    pub fn recover(&self, names: BTreeSet<NodeName>) {
        lock(&self.0).recovered = Some(names.clone());
        self.change(StableChange::Replace(names));
    }

    /// The members after the last recovery, if there was one.
    pub fn recovered(&self) -> Option<BTreeSet<NodeName>> {
        lock(&self.0).recovered.clone()
    }
}
