//! The registry of this node's links: at most one for each node name, with a routing snapshot for the data path. It
//! only stores them; [`super::handshake`] decides which link is registered.
use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use tokio::sync::watch;

use super::link::Link;
use orbweb_protocol::ids::{Incarnation, NodeId, NodeName};
use orbweb_runtime::tasks::lock;

/// For each node without a link: the linked nodes that can relay to it, in order of preference.
pub type Relays = BTreeMap<Incarnation, Vec<Incarnation>>;

/// The routing snapshot for the data path.
#[derive(Default)]
pub(super) struct LinkRoutes {
    pub(super) links: HashMap<Incarnation, Arc<Link>>,
    pub(super) addresses: HashMap<SocketAddr, Arc<Link>>,
    relays: Relays,
}

impl LinkRoutes {
    /// The link to a node.
    pub(super) fn link(&self, node: Incarnation) -> Option<&Arc<Link>> {
        self.links.get(&node)
    }

    /// The link to the first linked node that can relay to `node`.
    pub(super) fn relay(&self, node: Incarnation) -> Option<&Arc<Link>> {
        self.relays.get(&node)?.iter().find_map(|via| self.links.get(via))
    }
}

/// The links by name.
pub(super) struct Registry {
    state: Mutex<RegistryState>,
    routes: ArcSwap<LinkRoutes>,
    linked: watch::Sender<Arc<[NodeId]>>,
}

#[derive(Default)]
struct RegistryState {
    links: BTreeMap<NodeName, Arc<Link>>,
    /// Removed links whose `Down` event isn't queued yet.
    closing: BTreeMap<NodeName, Arc<Link>>,
    relays: Relays,
    closed: bool,
}

impl Registry {
    pub(super) fn new() -> Self {
        Self {
            state: Mutex::default(),
            routes: ArcSwap::default(),
            linked: watch::Sender::new(Arc::from([])),
        }
    }

    pub(super) fn routes(&self) -> arc_swap::Guard<Arc<LinkRoutes>> {
        self.routes.load()
    }

    pub(super) fn linked(&self) -> watch::Receiver<Arc<[NodeId]>> {
        self.linked.subscribe()
    }

    pub(super) fn count(&self) -> usize {
        self.linked.borrow().len()
    }

    pub(super) fn links(&self) -> Vec<Arc<Link>> {
        lock(&self.state).links.values().cloned().collect()
    }

    pub(super) fn by_name(&self, name: &NodeName) -> Option<Arc<Link>> {
        lock(&self.state).links.get(name).cloned()
    }

    /// Registers a link as the replacement of `old`, unless the entry has changed in the meantime (compare-and-swap).
    pub(super) fn install(&self, link: &Arc<Link>, old: Option<&Arc<Link>>) -> InstallOutcome {
        let mut state = lock(&self.state);
        let current = state.links.get(&link.id.name);
        let unchanged = match (current, old) {
            (Some(current), Some(old)) => Arc::ptr_eq(current, old),
            (current, _) => current.is_none(),
        };
        if state.closed {
            return InstallOutcome::Closing;
        }
        if !unchanged {
            return InstallOutcome::Conflict;
        }
        let replaced = state.links.insert(link.id.name.clone(), link.clone());
        let previous = replaced.or_else(|| state.closing.remove(&link.id.name));
        self.publish(&state);
        InstallOutcome::Installed(previous)
    }

    /// Removes a link, unless another has replaced it. The next link to the same name waits until it has finished.
    pub(super) fn remove(&self, link: &Arc<Link>) {
        let mut state = lock(&self.state);
        if state.links.get(&link.id.name).is_some_and(|current| Arc::ptr_eq(current, link)) {
            state.links.remove(&link.id.name);
            state.closing.insert(link.id.name.clone(), link.clone());
            self.publish(&state);
        }
    }

    /// Forgets a removed link once its last event is queued.
    pub(super) fn forget(&self, link: &Arc<Link>) {
        let mut state = lock(&self.state);
        if state.closing.get(&link.id.name).is_some_and(|closing| Arc::ptr_eq(closing, link)) {
            state.closing.remove(&link.id.name);
        }
    }

    pub(super) fn set_relays(&self, relays: Relays) {
        let mut state = lock(&self.state);
        state.relays = relays;
        self.publish(&state);
    }

    /// Refuses all further links.
    pub(super) fn close(&self) {
        lock(&self.state).closed = true;
    }

    fn publish(&self, state: &RegistryState) {
        let links = state.links.values();
        self.routes.store(Arc::new(LinkRoutes {
            links: links.clone().map(|link| (link.id.incarnation, link.clone())).collect(),
            addresses: links.clone().map(|link| (link.address, link.clone())).collect(),
            relays: state.relays.clone(),
        }));
        let nodes: Arc<[NodeId]> = links.map(|link| link.id.clone()).collect();
        self.linked.send_if_modified(|linked| {
            let changed = *linked != nodes;
            *linked = nodes;
            changed
        });
    }
}

/// The result of registering a link.
pub(super) enum InstallOutcome {
    /// The link is registered. The previous link, if any, must finish before this one sends an event.
    Installed(Option<Arc<Link>>),
    /// The entry has changed in the meantime.
    Conflict,
    /// The node is closing.
    Closing,
}
