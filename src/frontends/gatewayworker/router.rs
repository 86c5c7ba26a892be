//! Routes the events of a client to a worker: always the same one while it is connected. If this node has no workers, a
//! peer gateway (another node that PHP reaches at the same address) chooses one of its own.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use super::backup::WorkerRef;
use super::peer_gateways::PeerGateways;
use orbweb_protocol::ids::Incarnation;

/// A worker's IP address and its self-reported name.
pub(super) type WorkerName = Rc<str>;

/// Assigns each client to the least loaded worker.
#[derive(Debug, Default)]
pub(super) struct WorkerRouter {
    workers: BTreeMap<WorkerName, Worker>,
    /// The connected workers, ordered by their number of clients.
    by_load: BTreeSet<(usize, WorkerName)>,
    /// Clients of peer gateways whose events go to local workers.
    peer_clients: HashMap<u32, PeerClient>,
}

/// The worker that is assigned to a client. It stays the same while that worker is connected and its node isn't
/// draining.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Assignment {
    /// A local worker. The router counts its clients.
    pub(super) local: Option<WorkerName>,
    /// The peer gateway that has chosen one of its workers. If set, there is no local worker for this client.
    peer: Option<Incarnation>,
}

impl Assignment {
    pub(super) fn to_ref(&self) -> Option<WorkerRef> {
        let named = || Some(WorkerRef::Named(self.local.as_deref()?.to_owned()));
        self.peer.map(WorkerRef::AtPeer).or_else(named)
    }
}

/// The destination of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// A local worker, by connection ID.
    Local(u64),
    Peer(Incarnation),
}

/// A client of a peer gateway, and the local worker that gets its events.
#[derive(Debug)]
struct PeerClient {
    peer: Incarnation,
    worker: WorkerName,
}

#[derive(Debug, Default)]
struct Worker {
    /// The ID of its persistent connection; `None` while it is disconnected.
    connection: Option<u64>,
    /// The number of clients whose events it gets.
    clients: usize,
}

impl WorkerRouter {
    /// Routes the events of a client: to a local worker if there is one, otherwise to a peer gateway with workers.
    /// Returns `None` if there are no workers anywhere.
    pub(super) fn route(
        &mut self,
        assignment: &mut Assignment,
        peers: &PeerGateways,
    ) -> Option<Route> {
        assignment.peer = self.assigned_peer(assignment, peers);
        if assignment.peer.is_none() {
            if let Some(connection) = self.route_local(&mut assignment.local) {
                return Some(Route::Local(connection));
            }
            assignment.peer = peers.with_workers();
            if assignment.peer.is_some() {
                self.release(assignment.local.take().as_ref());
            }
        }
        assignment.peer.map(Route::Peer)
    }

    /// The route that a client's events have taken so far, if it is still usable.
    pub(super) fn current_route(
        &self,
        assignment: &Assignment,
        peers: &PeerGateways,
    ) -> Option<Route> {
        let connection = assignment.local.as_ref().and_then(|worker| self.connection(worker));
        self.assigned_peer(assignment, peers).map(Route::Peer).or(connection.map(Route::Local))
    }

    fn assigned_peer(&self, assignment: &Assignment, peers: &PeerGateways) -> Option<Incarnation> {
        assignment.peer.filter(|it| peers.can_keep_serving(*it, || self.least_loaded().is_some()))
    }

    /// A route for an event that any worker may get.
    pub(super) fn any_route(&self, peers: &PeerGateways) -> Option<Route> {
        let local = self.least_loaded().map(Route::Local);
        local.or_else(|| peers.with_workers().map(Route::Peer))
    }

    /// The connection of the local worker that gets an event of a peer gateway's client; `None` if there is no worker.
    pub(super) fn route_peer_event(
        &mut self,
        peer: Incarnation,
        client: u32,
        is_last: bool,
    ) -> Option<u64> {
        let mut worker = self.peer_clients.remove(&client).map(|peer_client| peer_client.worker);
        let connection = self.route_local(&mut worker);
        match worker {
            Some(worker) if connection.is_some() && !is_last => {
                self.peer_clients.insert(client, PeerClient { peer, worker });
            }
            worker => self.release(worker.as_ref()),
        }
        connection
    }

    /// Removes the clients of peer gateways that are gone, or that route to other workers.
    pub(super) fn remove_peer_clients(&mut self, matches_peer: impl Fn(Incarnation) -> bool) {
        let removed: Vec<_> =
            self.peer_clients.extract_if(|_, peer_client| matches_peer(peer_client.peer)).collect();
        for (_, peer_client) in &removed {
            self.release(Some(&peer_client.worker));
        }
    }

    /// Adds a connected worker. Returns the connection that the new one replaces.
    pub(super) fn add_worker(&mut self, name: &WorkerName, connection: u64) -> Option<u64> {
        self.workers.entry(name.clone()).or_default();
        self.update(name, |worker| worker.connection.replace(connection))?
    }

    /// Records that a worker has disconnected. Its clients stay assigned to it if it reconnects before their next
    /// event.
    pub(super) fn remove_worker(&mut self, name: &WorkerName, connection: u64) {
        self.update(name, |worker| {
            worker.connection = worker.connection.filter(|it| *it != connection)
        });
    }

    /// The connection of a client's worker. If that worker is disconnected, the client is assigned to the one with the
    /// fewest clients. Returns `None` if there is no worker.
    fn route_local(&mut self, assignment: &mut Option<WorkerName>) -> Option<u64> {
        let current = assignment.as_ref().and_then(|name| self.workers.get(name)?.connection);
        if current.is_some() {
            return current;
        }
        let (_, name) = self.by_load.first()?.clone();
        self.release(assignment.take().as_ref());
        let connection = self.update(&name, |worker| {
            worker.clients += 1;
            worker.connection
        })?;
        *assignment = Some(name);
        connection
    }

    /// The connection of the worker with the fewest clients.
    pub(super) fn least_loaded(&self) -> Option<u64> {
        let (_, name) = self.by_load.first()?;
        self.connection(name)
    }

    /// The connections of all workers.
    pub(super) fn connections(&self) -> impl Iterator<Item = u64> {
        self.workers.values().filter_map(|worker| worker.connection)
    }

    fn connection(&self, name: &str) -> Option<u64> {
        self.workers.get(name)?.connection
    }

    /// The connection of the local worker that has served a client of any node.
    pub(super) fn connection_of(&self, client: u32, worker: &WorkerRef) -> Option<u64> {
        match worker {
            WorkerRef::Named(name) => self.connection(name),
            WorkerRef::AtPeer(_) => self.connection(&self.peer_clients.get(&client)?.worker),
        }
    }

    /// Removes a client of a peer gateway, after its last event.
    pub(super) fn remove_peer_client(&mut self, client: u32) {
        let worker = self.peer_clients.remove(&client).map(|it| it.worker);
        self.release(worker.as_ref());
    }

    /// Releases a client's assignment.
    pub(super) fn release(&mut self, assignment: Option<&WorkerName>) {
        if let Some(name) = assignment {
            self.update(name, |worker| worker.clients -= 1);
        }
    }

    /// Updates a known worker. A worker without a connection and without clients is removed.
    fn update<T>(&mut self, name: &WorkerName, change: impl FnOnce(&mut Worker) -> T) -> Option<T> {
        let worker = self.workers.get_mut(name)?;
        self.by_load.remove(&(worker.clients, name.clone()));
        let result = change(worker);
        match (worker.connection, worker.clients) {
            (Some(_), clients) => _ = self.by_load.insert((clients, name.clone())),
            (None, 0) => _ = self.workers.remove(name),
            (None, _) => {}
        }
        Some(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_stays_with_its_worker() {
        let mut router = WorkerRouter::default();
        let (a, b): (WorkerName, WorkerName) = ("10.0.0.1:Chat:0".into(), "10.0.0.1:Chat:1".into());
        let mut ann = None;
        assert_eq!(router.route_local(&mut ann), None, "no worker is connected");
        assert_eq!((router.add_worker(&a, 1), router.add_worker(&b, 2)), (None, None));
        let (mut bob, mut eve) = (None, None);
        let first = [&mut ann, &mut bob].map(|client| router.route_local(client));
        assert_eq!(first, [Some(1), Some(2)], "each gets the one with fewer clients");
        router.remove_worker(&a, 1);
        assert_eq!(router.add_worker(&a, 3), None);
        assert_eq!(router.route_local(&mut ann), Some(3), "reconnected before the next event");
        router.remove_worker(&a, 3);
        assert_eq!(router.route_local(&mut ann), Some(2));
        router.add_worker(&a, 4);
        assert_eq!(
            (router.route_local(&mut ann), router.route_local(&mut eve)),
            (Some(2), Some(4))
        );
        assert_eq!(router.add_worker(&a, 5), Some(4), "a second one of the same name replaces it");
        router.remove_worker(&a, 4);
        assert_eq!(router.route_local(&mut eve), Some(5));
        for client in [&ann, &bob, &eve] {
            router.release(client.as_ref());
        }
        router.remove_worker(&a, 5);
        router.remove_worker(&b, 2);
        assert!(router.workers.is_empty() && router.by_load.is_empty());
    }
}
