//! The operator's access to the membership: whom this node's quorums count, and the commands that change that.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use tokio::sync::{mpsc, watch};

use crate::node::maintenance::event_log::EventLog;
use crate::node::maintenance::persistence::member_names;
use crate::node::maintenance::stable_membership::{StableChange, StableMembership};
use orbweb_api::cluster_query::ForgetResponse;
use orbweb_api::{MissingMember, QuorumReport};
use orbweb_membership::{Command, Snapshot};
use orbweb_ownership::state::ClusterState;
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::membership::NameHash;

/// The log target of this file's events. `log.level` filters by it.
const LOG_TARGET: &str = "orbweb::node::query_handler";

/// The parts of a node with peers that decide whom its quorums count.
pub(super) struct MembershipControl {
    pub(super) snapshots: watch::Receiver<Arc<Snapshot>>,
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) stable: Arc<StableMembership>,
    pub(super) cluster_state: Arc<ArcSwap<ClusterState>>,
    pub(super) bootstrap_expect: Option<u16>,
}

impl MembershipControl {
    /// Reports the membership of a node that has run for `uptime`.
    pub(super) fn report(&self, uptime: Duration) -> QuorumReport {
        let snapshot = self.snapshots.borrow().clone();
        let counted = self.counted(&snapshot);
        let live = snapshot
            .members
            .iter()
            .map(|it| [Some(NameHash::of(&it.id.name)), it.metadata.quorum.former_name]);
        let live: BTreeSet<NameHash> = live.flatten().flatten().collect();
        let missing = counted.iter().filter(|(id, _)| !live.contains(id)).map(|(id, name)| {
            let since =
                name.as_ref().and_then(|name| snapshot.absent.get(name)).map_or(0, |it| it.since.0);
            let missing_s = uptime.saturating_sub(Duration::from_millis(since)).as_secs();
            MissingMember { id: format!("{:08x}", id.0), name: name.clone(), missing_s }
        });
        let mut missing: Vec<MissingMember> = missing.collect();
        missing.sort_by(|left, right| left.name.cmp(&right.name));

        let startup_wait = self.stable.startup_wait();
        let expected = self.bootstrap_expect.filter(|_| snapshot.majority.is_some());
        let is_new = snapshot.majority.as_ref().is_some_and(|it| it.is_live.is_none());
        let lacks_nodes = expected.filter(|it| is_new && snapshot.members.len() < usize::from(*it));
        let lacks_members = match (&snapshot.majority, &startup_wait) {
            (_, Some(wait)) => wait.is_blocked,
            (Some(majority), None) => majority.is_live == Some(false),
            (None, None) => self.stable.lacks_members(),
        };
        let names = MissingMember::join(&missing);
        let waits = match lacks_nodes {
            _ if lacks_members => Some(format!("waits for a quorum: it is missing {names}")),
            Some(expected) => Some(format!(
                "remembers no cluster, and waits for the {expected} nodes of `bootstrap_expect`"
            )),
            None => startup_wait.map(|_| format!("waits for {names}, whose data may be newer")),
        };
        QuorumReport {
            majority: snapshot.majority.is_some(),
            bootstrap_expect: expected.map(u32::from),
            members: counted.len() as u32,
            counted: counted.contains_key(&NameHash::of(&snapshot.me.name)),
            missing,
            blocked: lacks_members || lacks_nodes.is_some(),
            waits,
        }
    }

    /// The members that this node's quorums count, with their names if it knows them.
    fn counted(&self, snapshot: &Snapshot) -> BTreeMap<NameHash, Option<NodeName>> {
        let stable = self.stable.counted();
        let with_hash = |name: &NodeName| (NameHash::of(name), Some(name.clone()));
        let mut names: BTreeMap<_, _> = stable.iter().map(with_hash).collect();
        match &snapshot.majority {
            Some(majority) if !majority.sets.is_empty() || self.stable.startup_wait().is_none() => {
                names.extend(snapshot.absent.keys().map(with_hash));
                majority
                    .sets
                    .iter()
                    .flatten()
                    .map(|id| (*id, names.get(id).cloned().flatten()))
                    .collect()
            }
            _ => names,
        }
    }

    fn is_serving(&self) -> bool {
        self.cluster_state.load().serving.is_allowed()
    }

    /// Stops reporting and dialing a node that won't return. Only a node that serves also stops counting it: the others
    /// may be a minority.
    pub(super) async fn forget(&self, name: NodeName, event_log: &EventLog) -> ForgetResponse {
        let snapshot = self.snapshots.borrow().clone();
        if snapshot.members.iter().any(|member| member.id.name == name) {
            return ForgetResponse::Running;
        }
        let address = snapshot.lost.iter().find(|(_, lost)| **lost == name).map(|(at, _)| at);
        let is_counted = self.counted(&snapshot).contains_key(&NameHash::of(&name));
        if !event_log.forget(&name) && address.is_none() && !is_counted {
            return ForgetResponse::Unknown;
        }
        tracing::info!(target: LOG_TARGET, peer = %name, "member.forgotten");
        if self.is_serving() {
            self.stable.change(StableChange::Forget(name.clone()));
        }
        let _stopped = self.commands.send(Command::Forget(name)).await;
        match address.is_some_and(|address| snapshot.seeds.contains(address)) {
            true => ForgetResponse::Seed,
            false => ForgetResponse::Forgotten,
        }
    }

    /// Makes the live nodes the whole cluster.
    pub(super) async fn recover(&self, event_log: &EventLog) {
        let members = member_names(&self.snapshots.borrow());
        let names: Vec<&str> = members.iter().map(NodeName::as_str).collect();
        tracing::warn!(target: LOG_TARGET, members = names.join(", "), "cluster.recovered");
        for name in event_log.missing() {
            event_log.forget(&name);
        }
        self.stable.recover(members);
        let _stopped = self.commands.send(Command::Recover).await;
    }
}
