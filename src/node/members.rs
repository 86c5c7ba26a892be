//! The operator's access to the membership: whom this node's quorums count, and the commands that change that.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};

use crate::node::maintenance::persistence::member_names;
use orbweb_api::cluster_query::ForgetResponse;
use orbweb_api::{MissingMember, QuorumReport};
use orbweb_members::names;
use orbweb_members::serving::{Decision, WaitReason};
use orbweb_membership::absent::Absence;
use orbweb_membership::{Command, MemberState, SeedSettings, Snapshot};
use orbweb_protocol::ids::NodeName;
use orbweb_protocol::membership::NameHash;

/// The log target of this file's events. `log.level` filters by it.
const LOG_TARGET: &str = "orbweb::node::query_handler";

/// The parts of a node with peers that decide whom its quorums count.
pub(super) struct MembershipControl {
    pub(super) snapshots: watch::Receiver<Arc<Snapshot>>,
    pub(super) commands: mpsc::Sender<Command>,
    pub(super) seed_settings: watch::Receiver<SeedSettings>,
}

impl MembershipControl {
    /// Reports the membership of a node that has run for `uptime`.
    pub(super) fn report(&self, uptime: Duration) -> QuorumReport {
        let snapshot = self.snapshots.borrow().clone();
        let quorum = &snapshot.quorum;
        let counted = counted(&snapshot);
        let mut live: BTreeSet<_> =
            snapshot.members.iter().map(|it| NameHash::of(&it.id.name)).collect();
        if !quorum.is_blocked && !quorum.lacks_voters {
            live.extend(snapshot.members.iter().filter_map(|it| it.metadata.quorum.former_name));
        }
        let missing = counted.iter().filter(|(id, _)| !live.contains(id)).map(|(id, name)| {
            let since =
                name.as_ref().and_then(|name| snapshot.absent.get(name)).map_or(0, |it| it.since.0);
            let missing_s = uptime.saturating_sub(Duration::from_millis(since)).as_secs();
            MissingMember { id: MissingMember::id_of(*id), name: name.clone(), missing_s }
        });
        let mut missing: Vec<MissingMember> = missing.collect();
        missing.sort_by(|left, right| left.name.cmp(&right.name));

        let is_recovering =
            snapshot.me().is_some_and(|me| me.metadata.state == MemberState::Recovering);
        let expected = self.seed_settings.borrow().bootstrap_expect();
        let lacks_nodes =
            expected.filter(|it| !quorum.members.are_agreed && snapshot.members.len() < *it);
        // A recovery wouldn't help a node that `degraded` keeps from serving.
        let is_refusing = quorum.decision == Decision::Wait(WaitReason::TooFewReplicas);
        let lacks_members = quorum.lacks_voters || quorum.is_blocked && !is_refusing;
        let has_joined = snapshot.view.contains(snapshot.me.incarnation);
        let lacks_seeds =
            has_joined && !quorum.members.are_agreed && !snapshot.missing_seeds.is_empty();

        let names = MissingMember::join(&missing);
        let waits = match lacks_nodes {
            _ if lacks_members && missing.is_empty() => {
                Some("waits for a quorum: too many members have lost their disks".to_owned())
            }
            _ if lacks_members => Some(format!("waits for a quorum: it is missing {names}")),
            Some(expected) => Some(format!(
                "remembers no cluster, and waits for the {expected} nodes of `bootstrap_expect`"
            )),
            None if lacks_seeds => Some(format!(
                "remembers no cluster, and waits for the seeds {}",
                snapshot.missing_seeds.join(", ")
            )),
            None => is_recovering.then(|| format!("waits for {names}, whose data may be newer")),
        };
        QuorumReport {
            majority: quorum.needs_majority,
            bootstrap_expect: expected.map(|nodes| nodes as u32),
            members: counted.len() as u32,
            counted: counted.contains_key(&NameHash::of(&snapshot.me.name)),
            missing,
            casting_vote: casting_vote(&snapshot),
            lacks_quorum: !quorum.has_quorum,
            blocked: lacks_members || lacks_seeds || lacks_nodes.is_some(),
            waits,
        }
    }

    /// Stops reporting and dialing a node that won't return. Only a node with a quorum also stops counting it: the others
    /// may be a minority.
    pub(super) async fn forget(&self, name: NodeName) -> ForgetResponse {
        let snapshot = self.snapshots.borrow().clone();
        if snapshot.members.iter().any(|member| member.id.name == name) {
            return ForgetResponse::Running;
        }
        let absent =
            snapshot.absent.get(&name).filter(|it| it.is_dialed || it.kind == Absence::Missing);
        if absent.is_none() && !snapshot.quorum.counts(&name) {
            return ForgetResponse::Unknown;
        }
        tracing::info!(target: LOG_TARGET, peer = %name, "member.forgotten");
        let _stopped = self.commands.send(Command::Forget(name)).await;
        match absent.is_some_and(|it| it.is_dialed && snapshot.seeds.contains(&it.address)) {
            true => ForgetResponse::Seed,
            false => ForgetResponse::Forgotten,
        }
    }

    /// Makes the live nodes the whole cluster.
    pub(super) async fn recover(&self) {
        let members = member_names(&self.snapshots.borrow());
        let names: Vec<&str> = members.iter().map(NodeName::as_str).collect();
        tracing::warn!(target: LOG_TARGET, members = names.join(", "), "cluster.recovered");
        let _stopped = self.commands.send(Command::Recover).await;
    }
}

/// The member that decides an even split, if this node knows its name.
fn casting_vote(snapshot: &Snapshot) -> Option<NodeName> {
    let holder = names::casting_vote(snapshot.quorum.members.sets.first()?)?;
    let live = snapshot.members.iter().map(|member| &member.id.name);
    let mut known = live.chain(snapshot.absent.keys()).chain(&snapshot.quorum.unseen);
    known.find(|name| NameHash::of(name) == holder).cloned()
}

/// The members that a node's quorums count, with their names if it knows them.
fn counted(snapshot: &Snapshot) -> BTreeMap<NameHash, Option<NodeName>> {
    let known = snapshot.absent.keys().chain(&snapshot.quorum.unseen);
    let names: BTreeMap<_, _> = known.map(|name| (NameHash::of(name), name)).collect();
    let counted = snapshot.quorum.members.sets.iter().flatten();
    counted.map(|id| (*id, names.get(id).copied().cloned())).collect()
}
