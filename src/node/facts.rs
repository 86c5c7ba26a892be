//! The facts about this node and its cluster that the API tells. Other nodes are asked over the links.
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use async_trait::async_trait;
use bytes::Bytes;
use prometheus_client::registry::Registry;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout_at};

use super::informant::Informant;
use super::metrics::NodeMetrics;
use super::self_check::SelfCheck;
use super::wiring::Ground;
use crate::api::question::{Answers, AskedNodes, ClusterQuestion};
use crate::api::{Departure, Located, MissingSlots, NodeFacts, NodeRef, NodeReport, NodeState};
use crate::data_dir::health::Health;
use crate::data_dir::lived::Lived;
use crate::delivery::event::CoreStatus;
use crate::gateway::GatewayStats;
use crate::membership::{MemberState, Snapshot};
use crate::memory::{Headroom, Memory};
use crate::ownership::outlook::Outlook;
use crate::peers::{LinkStatus, Peers};
use crate::protocol::ids::{Incarnation, NodeId, NodeName, Slot};
use crate::protocol::peer::{Lane, PeerFrame};
use crate::tasks::{self, lock};
use crate::traces::Tracer;
use crate::upkeep::chronicle::Chronicle;
use crate::upkeep::readiness;

/// How long other nodes may take to send their reports.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of questions to the cluster that wait for answers at the same time.
const INSPECTIONS_MAX: usize = 64;

/// See the module.
pub(super) struct LocalFacts {
    id: NodeId,
    client_url: String,
    slots: u16,
    started: Instant,
    peers: Option<Peers>,
    snapshots: Option<watch::Receiver<Arc<Snapshot>>>,
    outlook: Arc<ArcSwap<Outlook>>,
    status: Arc<ArcSwap<CoreStatus>>,
    gateway: OnceLock<Arc<GatewayStats>>,
    inspections: Arc<Inspections>,
    registry: Arc<OnceLock<Arc<Registry>>>,
    building: Mutex<Registry>,
    was_ready: AtomicBool,
    departure: Departure,
    /// The age of the cluster.
    lived: Arc<Lived>,
    /// How the disk keeps up, if this node has one.
    disk: Option<Arc<Health>>,
    self_check: Arc<SelfCheck>,
    tracer: Tracer,
    informant: OnceLock<Arc<Informant>>,
}

/// Questions about other nodes that wait for answers.
#[derive(Default)]
pub(super) struct Inspections {
    waiting: Mutex<BTreeMap<u64, mpsc::Sender<(Incarnation, Bytes)>>>,
}

impl Inspections {
    /// Hands an answer to the caller that asked for it.
    pub(super) fn complete(&self, from: Incarnation, number: u64, report: Bytes) {
        if let Some(asker) = lock(&self.waiting).get(&number) {
            // The queue has room for one answer from each node. If it is full, this answer is one too many.
            let _over = asker.try_send((from, report));
        }
    }

    fn begin(
        &self,
        nodes: usize,
    ) -> Option<(Inspection<'_>, mpsc::Receiver<(Incarnation, Bytes)>)> {
        let mut waiting = lock(&self.waiting);
        if waiting.len() >= INSPECTIONS_MAX {
            return None;
        }
        let number = rand::random();
        let (asker, answers) = mpsc::channel(nodes.max(1));
        waiting.insert(number, asker);
        Some((Inspection { of: self, number }, answers))
    }
}

/// A question that waits for answers. The caller may go away at any time.
struct Inspection<'a> {
    of: &'a Inspections,
    number: u64,
}

impl Drop for Inspection<'_> {
    fn drop(&mut self) {
        lock(&self.of.waiting).remove(&self.number);
    }
}

impl LocalFacts {
    /// `others`: the links to other nodes and the list of them, if there is a mesh. `disk`: how it keeps up.
    pub(super) fn new(
        ground: &Ground,
        others: Option<(Peers, watch::Receiver<Arc<Snapshot>>)>,
        inspections: Arc<Inspections>,
        disk: Option<Arc<Health>>,
        self_check: Arc<SelfCheck>,
    ) -> Self {
        let (peers, snapshots) = others.unzip();
        Self {
            id: ground.id.clone(),
            client_url: ground.client_url.clone(),
            slots: ground.config.slots,
            started: Instant::now(),
            peers,
            snapshots,
            outlook: ground.outlook.clone(),
            status: ground.status.clone(),
            gateway: OnceLock::new(),
            inspections,
            registry: Arc::default(),
            building: Mutex::default(),
            was_ready: AtomicBool::new(false),
            departure: Departure::default(),
            lived: ground.lived.clone(),
            disk,
            self_check,
            tracer: ground.tracer.clone(),
            informant: OnceLock::new(),
        }
    }

    /// Lets people ask more than the report; called once the gateway has started.
    pub(super) fn set_informant(&self, informant: Informant) {
        let _first = self.informant.set(Arc::new(informant));
    }

    /// The registry, while the parts of the node still register their metrics.
    pub(super) fn registry_mut(&self) -> anyhow::Result<MutexGuard<'_, Registry>> {
        anyhow::ensure!(self.registry.get().is_none(), "metrics are registered once, at the start");
        Ok(lock(&self.building))
    }

    /// Ends the registering of metrics; called once the gateway has started.
    pub(super) fn set_gateway(
        &self,
        stats: Arc<GatewayStats>,
        memory: Memory,
        chronicle: Arc<Chronicle>,
    ) {
        let mut registry = std::mem::take(&mut *lock(&self.building));
        let (status, outlook) = (self.status.clone(), self.outlook.clone());
        let (peers, traces) = (self.peers.clone(), self.tracer.lost());
        let told = (memory, chronicle);
        let metrics = NodeMetrics::new(stats.clone(), status, outlook, peers, told, traces);
        registry.register_collector(Box::new(metrics));
        // Neither was set before, because `wiring` calls this function only once.
        let _first = self.gateway.set(stats);
        let _first = self.registry.set(Arc::new(registry));
    }

    /// Answers a peer: its question, or else with this node's report.
    pub(super) fn answer(&self, to: Incarnation, number: u64, question: Option<Bytes>) {
        let Some(peers) = self.peers.clone() else { return };
        let send = move |report| {
            let frame = PeerFrame::Inspected { number, report };
            if let Err(error) = peers.send(&[to], Lane::Control, &frame) {
                tracing::error!(%error, "report.not_sent");
            }
        };
        match (question, self.informant.get().cloned()) {
            // Some answers take a while. A peer has no more than [`INSPECTIONS_MAX`] questions at one time.
            (Some(question), Some(informant)) => {
                tasks::single(async move { send(informant.answer(&question).await) });
            }
            // The node has just started; the peer counts it as missing.
            (Some(_), None) => {}
            (None, _) => match serde_json::to_vec(&self.report()) {
                Ok(json) => send(json.into()),
                Err(error) => tracing::error!(%error, "report.not_encoded"),
            },
        }
    }

    fn snapshot(&self) -> Option<Arc<Snapshot>> {
        self.snapshots.as_ref().map(|snapshots| snapshots.borrow().clone())
    }

    fn state(&self) -> NodeState {
        if self.departure.is_announced() {
            return NodeState::Leaving;
        }
        let snapshot = self.snapshot();
        let me = snapshot.as_ref().and_then(|s| s.me());
        match (me.map(|me| me.facts.state), snapshot.is_some()) {
            (Some(MemberState::Leaving), _) => NodeState::Leaving,
            (Some(MemberState::Up), _) | (None, false) => NodeState::Up,
            (Some(MemberState::Recovering | MemberState::Joining), _) | (None, true) => {
                NodeState::Joining
            }
        }
    }

    async fn ask_others(&self, others: &[NodeId]) -> BTreeMap<Incarnation, NodeReport> {
        let read = |report: Bytes| match serde_json::from_slice::<NodeReport>(&report) {
            Ok(mut report) => {
                self.self_check.hear(&mut report);
                Some(report)
            }
            Err(error) => {
                tracing::debug!(%error, "report.unreadable");
                None
            }
        };
        self.inspect(others, |number| PeerFrame::Inspect { number }, read).await
    }

    /// Asks other nodes, and returns what has come in time. Each answer is read when it comes.
    async fn inspect<T>(
        &self,
        others: &[NodeId],
        question: impl FnOnce(u64) -> PeerFrame,
        read: impl Fn(Bytes) -> Option<T>,
    ) -> BTreeMap<Incarnation, T> {
        let mut told = BTreeMap::new();
        let Some(peers) = self.peers.as_ref().filter(|_| !others.is_empty()) else { return told };
        let Some((inspection, mut answers)) = self.inspections.begin(others.len()) else {
            return told;
        };
        let to: Vec<Incarnation> = others.iter().map(|other| other.incarnation).collect();
        if peers.send(&to, Lane::Control, &question(inspection.number)).is_ok() {
            let deadline = Instant::now() + INSPECT_TIMEOUT;
            for _ in others {
                let answer = timeout_at(deadline, answers.recv()).await;
                let Ok(Some((from, report))) = answer else { break };
                told.extend(read(report).map(|read| (from, read)));
            }
        }
        told
    }

    /// A sentence about the nodes that this one doesn't reach; `None` if all that it knows of are linked.
    fn waits_for(&self) -> Option<String> {
        let unreached = self.peers.as_ref()?.unreached();
        let snapshot = self.snapshot()?;
        let waits = !unreached.is_empty() || (snapshot.seeded && !snapshot.linked);
        waits.then(|| readiness::waits_for(&snapshot.seeds, &snapshot.unanswered, &unreached))
    }

    /// A sentence for each other member that has another view or too few copies. A member that
    /// doesn't answer has none, and neither has one that can't write to its disk: it says so itself, and may never get
    /// its copies.
    async fn reasons_of_others(&self) -> Vec<String> {
        let snapshot = self.snapshot();
        let members = snapshot.iter().flat_map(|snapshot| &snapshot.members);
        let members = members.filter(|member| member.facts.room != Headroom::NoDisk);
        let others = members.map(|member| member.id.clone()).filter(|id| *id != self.id);
        let reports = self.ask_others(&others.collect::<Vec<_>>()).await;
        let status = self.status.load();
        let reason = |report| readiness::reason_of_other(report, &status);
        reports.values().filter_map(reason).collect()
    }
}

fn round_trip(link: &LinkStatus) -> (NodeName, u64) {
    (link.id.name.clone(), u64::try_from(link.rtt.as_micros()).unwrap_or(u64::MAX))
}

#[async_trait]
impl NodeFacts for LocalFacts {
    async fn ready(&self) -> Result<(), Vec<String>> {
        let mut reasons = Vec::new();
        match self.state() {
            NodeState::Up => {}
            state => reasons.push(format!("{state}")),
        }
        let (outlook, status) = (self.outlook.load(), self.status.load());
        let linked = self.peers.as_ref().is_none_or(|peers| !peers.links().is_empty());
        reasons.extend(readiness::reasons(self.id.incarnation, &outlook, linked));
        if !outlook.serving.allowed() {
            reasons.extend(self.disk.as_ref().and_then(|disk| disk.waits_for()));
            reasons.extend(self.waits_for());
        }
        if !self.was_ready.load(Ordering::Relaxed) {
            reasons.extend(self.disk.as_ref().and_then(|disk| disk.hinders()));
            reasons.extend(readiness::reasons_at_first(&status, &outlook));
            reasons.extend(self.informant.get().and_then(|informant| informant.published.lacks()));
            if reasons.is_empty() {
                reasons = self.reasons_of_others().await;
            }
        }
        if !reasons.is_empty() {
            return Err(reasons);
        }
        self.was_ready.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn report(&self) -> NodeReport {
        let status = self.status.load();
        let outlook = self.outlook.load();
        let (gateway, informant) = (self.gateway.get(), self.informant.get());
        let snapshot = self.snapshot();
        let links = self.peers.as_ref().map(Peers::links).unwrap_or_default();
        let mut link_versions = BTreeMap::new();
        for link in &links {
            *link_versions.entry(link.version).or_default() += 1;
        }
        NodeReport {
            name: self.id.name.clone(),
            incarnation: self.id.incarnation,
            state: self.state(),
            serving: outlook.serving.into(),
            client_url: self.client_url.clone(),
            link_address: snapshot.and_then(|s| Some(s.me()?.address.to_string())),
            slots_owned: status.slots_owned,
            slots_claiming: status.slots_claiming,
            copies: Some(status.copies.wanted),
            copies_set: Some(status.copies.set),
            slots_under_replicated: status.copies.under_replicated,
            slots_unrepaired: status.copies.unrepaired,
            slots_astray: status.copies.astray,
            missing_values: MissingSlots::of(status.missing_values.clone()),
            changes_uncommitted: status.copies.uncommitted,
            links: links.len() as u32,
            link_versions,
            connections: gateway.map_or(0, |stats| stats.connections.get()),
            ports: informant.map(|it| it.processes()).unwrap_or_default(),
            users: None,
            subscriptions: None,
            channels: Some(status.channels),
            uptime_s: self.started.elapsed().as_secs(),
            lived_ms: Some(self.lived.ms()),
            data_behind_s: self.disk.as_ref().map(|disk| disk.late_s()),
            former_name: self.disk.as_ref().and_then(|disk| disk.former_name.clone()),
            memory_bytes: informant.map(|it| it.memory_bytes()),
            memory_max_bytes: informant.map(|it| it.memory.max()),
            commands_per_s: informant.map(|it| it.chronicle.pace().0),
            messages_per_s: informant.map(|it| it.chronicle.pace().1),
            events_noted: informant.map(|it| it.chronicle.noted()),
            missing: informant.map(|it| it.chronicle.missing()).unwrap_or_default(),
            round_trips_us: links.iter().map(round_trip).collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            view_hash: format!("{:016x}", status.view_hash),
            checkup: Some(Box::new(self.self_check.report(self.peers.as_ref(), &links))),
        }
    }

    async fn cluster(&self) -> Vec<NodeReport> {
        let snapshot = self.snapshot();
        let members = snapshot.iter().flat_map(|snapshot| &snapshot.members);
        let others: Vec<_> = members.filter(|member| member.id != self.id).collect();
        let ids: Vec<NodeId> = others.iter().map(|member| member.id.clone()).collect();
        let mut reports = self.ask_others(&ids).await;
        let told = others.into_iter().map(|member| {
            let (facts, address) = (&member.facts, member.address.to_string());
            let silent = NodeReport {
                copies_set: Some(facts.copies.into()),
                ..NodeReport::silent(member.id.clone(), facts.client_url.clone(), Some(address))
            };
            reports.remove(&member.id.incarnation).unwrap_or(silent)
        });
        std::iter::once(self.report()).chain(told).collect()
    }

    async fn ask(&self, question: ClusterQuestion, nodes: AskedNodes) -> Answers {
        let Some(informant) = self.informant.get() else { return Answers::default() };
        let is_asked = |id: &NodeId| match &nodes {
            AskedNodes::All => true,
            AskedNodes::Only(name) => id.name.as_str() == name,
        };
        let json = Bytes::from(serde_json::to_vec(&question).unwrap_or_default());
        let snapshot = self.snapshot();
        let members = snapshot.iter().flat_map(|it| &it.members).map(|member| member.id.clone());
        let others = members.filter(|id| *id != self.id && is_asked(id));
        let others: Vec<NodeId> = others.collect();
        let frame = |number| PeerFrame::Question { number, question: json.clone() };
        let own = async {
            match is_asked(&self.id) {
                true => Some((self.id.name.clone(), informant.answer(&json).await)),
                false => None,
            }
        };
        let (own, mut told) = tokio::join!(own, self.inspect(&others, frame, Some));
        let mut answers = Answers { told: own.into_iter().collect(), missing: Vec::new() };
        for NodeId { name, incarnation } in others {
            match told.remove(&incarnation) {
                Some(answer) => answers.told.push((name, answer)),
                None => answers.missing.push(name),
            }
        }
        answers
    }

    async fn news(&self, known: u64) {
        // A node that has just started has news.
        if let Some(informant) = self.informant.get() {
            informant.chronicle.news(known).await;
        }
    }

    async fn locate(&self, key: &str) -> Located {
        let outlook = self.outlook.load();
        let slot = Slot::of(key, self.slots);
        let node = |incarnation: Incarnation| {
            let members = outlook.view.members();
            let member = members.iter().find(|member| member.id.incarnation == incarnation);
            member.map(|member| NodeRef::from(member.id.clone()))
        };
        let mut nodes = outlook.placement.preference(slot).filter_map(node);
        Located { slot, owner: nodes.next(), successors: nodes.collect() }
    }

    fn metrics(&self) -> Arc<Registry> {
        self.registry.get().cloned().unwrap_or_default()
    }

    fn departure(&self) -> Departure {
        self.departure.clone()
    }

    fn tracer(&self) -> Tracer {
        self.tracer.clone()
    }
}
