//! Membership for one node: heartbeats and a timeout, and then the production [`Quorum`]. Heartbeats cross the same faulty
//! links as all messages, so each node has its own view, which may be wrong.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};
use std::sync::Arc;

use orbweb_members::placement::Ring;
use orbweb_members::quorum::{
    NameHash, Names, Observation, Peer, Phase, Quorum, QuorumState, Verdict,
};
use orbweb_members::state::ClusterState;
use orbweb_members::view::{Member, View};
use orbweb_members::zones::Zones;
use orbweb_primitives::ids::{Incarnation, NodeId, NodeName};
use orbweb_primitives::time::Millis;

use crate::config::Config;

#[derive(Clone, Debug)]
pub(crate) struct Heartbeat {
    pub(crate) id: NodeId,
    pub(crate) zone: Option<Arc<str>>,
    pub(crate) phase: Phase,
    pub(crate) state: QuorumState,
}

pub(crate) struct Gossip {
    pub(crate) own: Heartbeat,
    pub(crate) quorum: Quorum,
    /// The last heartbeat under each name, and when it arrived.
    peers: BTreeMap<NodeName, (Heartbeat, Millis)>,
    /// After this silence, a peer counts as dead.
    timeout_ms: u64,
    /// What the last cluster state was built from.
    last: (Vec<(Incarnation, Phase)>, Verdict),
}

impl Gossip {
    pub(crate) fn new(id: NodeId, zone: Option<Arc<str>>, quorum: Quorum, timeout_ms: u64) -> Self {
        let own = Heartbeat { id, zone, phase: Phase::Joining, state: quorum.state() };
        Self { own, quorum, peers: BTreeMap::new(), timeout_ms, last: Default::default() }
    }

    pub(crate) fn receive(&mut self, heartbeat: Heartbeat, now: Millis) {
        let known = self.peers.get(&heartbeat.id.name);
        if known.is_none_or(|(known, _)| known.id.incarnation <= heartbeat.id.incarnation) {
            self.peers.insert(heartbeat.id.name.clone(), (heartbeat, now));
        }
    }

    pub(crate) fn knows_no_peer(&self) -> bool {
        self.peers.is_empty()
    }

    /// The last heartbeats of the peers that count as alive.
    pub(crate) fn live_peers(&self, now: Millis) -> impl Iterator<Item = &Heartbeat> {
        let live = self.peers.values().filter(move |(_, at)| now.since(*at) < self.timeout_ms);
        live.map(|(heartbeat, _)| heartbeat)
    }

    /// The other nodes that the disk should remember.
    pub(crate) fn known_names(&self) -> BTreeSet<NodeName> {
        let (_, verdict) = &self.last;
        self.peers
            .keys()
            .filter(|name| verdict.counts(name))
            .chain(&verdict.unseen)
            .cloned()
            .collect()
    }

    /// Returns the cluster state, if it has changed.
    pub(crate) fn observe(&mut self, config: &Config, now: Millis) -> Option<ClusterState> {
        let peers = self.peers.values().filter(|(_, at)| now.since(*at) < self.timeout_ms);
        let live: Vec<&Heartbeat> =
            peers.map(|(heartbeat, _)| heartbeat).chain([&self.own]).collect();
        let view = View::new(members(&live, Phase::Up));

        let as_peers = Vec::from_iter(live.iter().map(|it| Peer {
            id: &it.id,
            phase: it.phase,
            state: &it.state,
        }));
        let observation = Observation {
            me: self.own.id.incarnation,
            stalled: false,
            copies: config.copies,
            view: &view,
            live: &as_peers,
            has_seeds: true,
            missing_seeds: 0,
        };
        let verdict = self.quorum.observe(now, observation);

        let current = (live.iter().map(|it| (it.id.incarnation, it.phase)).collect(), verdict);
        let state = (current != self.last).then(|| cluster_state(&live, view, &current.1, config));
        self.last = current;
        self.own.state = self.quorum.state();
        state
    }
}

impl Display for Gossip {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (live, Verdict { serving, members, .. }) = &self.last;
        let names = self.peers.keys().chain([&self.own.id.name]);
        let names_in = |set: &Names| {
            Vec::from_iter(names.clone().filter(|it| set.contains(&NameHash::of(it))))
        };
        write!(
            f,
            "{live:?}: {serving:?} with {:?}",
            Vec::from_iter(members.sets.iter().map(names_in))
        )
    }
}

fn members(live: &[&Heartbeat], phase: Phase) -> Vec<Member> {
    live.iter()
        .filter(|it| it.phase == phase)
        .map(|it| Member { id: it.id.clone(), weight: 1 })
        .collect()
}

fn cluster_state(
    live: &[&Heartbeat],
    view: View,
    verdict: &Verdict,
    config: &Config,
) -> ClusterState {
    let joining = members(live, Phase::Joining);
    let planned = View::new(view.members().iter().chain(&joining).cloned());
    let zones: Zones =
        live.iter().filter_map(|it| Some((it.id.incarnation, it.zone.clone()?))).collect();
    let placement = |view| Arc::new(Ring::new(view, config.slots).placement(view, &zones));

    ClusterState {
        placement: placement(&view),
        planned: placement(&planned),
        joining,
        live: live.iter().map(|it| it.id.incarnation).collect(),
        copies: config.copies,
        serving: verdict.serving,
        protocol_version: u16::MAX,
        names: live.iter().map(|it| (it.id.incarnation, it.id.name.clone())).collect(),
        memberships: verdict.members.sets.clone(),
        has_quorum: verdict.has_quorum,
        with_disk: verdict.with_disk.clone(),
        is_minority: verdict.is_minority,
        absent: verdict.unseen.iter().map(NodeName::to_string).collect(),
        has_unseen_member: !verdict.unseen.is_empty(),
        is_discovering: false,
        zones,
        view,
    }
}
