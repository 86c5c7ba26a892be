//! Chooses the worker that gets the events of a client: always the same one, as long as it is connected. Without workers
//! at this node, a sibling chooses one of its own.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::rc::Rc;

use super::peer_gateways::PeerGateways;
use crate::protocol::ids::Incarnation;

/// A worker's address, and what it calls itself.
pub(super) type WorkerName = Rc<str>;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct WorkerRouter {
    workers: BTreeMap<WorkerName, Worker>,
    /// Those that are connected, by the number of their clients.
    by_load: BTreeSet<(usize, WorkerName)>,
    /// Clients of siblings whose events go to workers here.
    peer_clients: HashMap<u32, PeerClient>,
}

/// The choice of a worker for a client. It stays the same as long as that worker is connected, and its node doesn't leave.
#[derive(Debug, Default)]
pub(super) struct Assignment {
    /// A worker of this node. The router counts its clients.
    pub(super) local: Option<WorkerName>,
    /// The sibling that has chosen one of its workers. Then there is none here.
    peer: Option<Incarnation>,
}

/// Where an event goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// To a worker, over its link.
    Local(u64),
    Peer(Incarnation),
}

#[derive(Debug)]
struct PeerClient {
    peer: Incarnation,
    worker: WorkerName,
}

#[derive(Debug, Default)]
struct Worker {
    /// The number of its lasting connection; `None` while it isn't connected.
    connection: Option<u64>,
    /// Clients whose events it gets.
    clients: usize,
}

impl WorkerRouter {
    /// Where the events of a client go: to a worker of this node if there is one, otherwise to a sibling with workers;
    /// `None` if there are none anywhere.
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

    /// Where the events of a client went so far, if they can go on doing so.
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

    /// Where an event goes that no worker in particular must get.
    pub(super) fn any_route(&self, peers: &PeerGateways) -> Option<Route> {
        let local = self.least_loaded().map(Route::Local);
        local.or_else(|| peers.with_workers().map(Route::Peer))
    }

    /// The connection to the worker here that gets an event of a sibling's client; `None` if there is no worker.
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

    /// Forgets the clients of siblings that have gone, or choose other workers.
    pub(super) fn remove_peer_clients(&mut self, matches_peer: impl Fn(Incarnation) -> bool) {
        let removed: Vec<_> =
            self.peer_clients.extract_if(|_, peer_client| matches_peer(peer_client.peer)).collect();
        removed.iter().for_each(|(_, peer_client)| self.release(Some(&peer_client.worker)));
    }

    /// A worker has connected. Returns the connection that this one replaces.
    pub(super) fn add_worker(&mut self, key: &WorkerName, connection: u64) -> Option<u64> {
        self.workers.entry(key.clone()).or_default();
        self.update(key, |worker| worker.connection.replace(connection))?
    }

    /// A worker's connection has ended. Its clients come back to it if it is there again before their next event.
    pub(super) fn remove_worker(&mut self, key: &WorkerName, connection: u64) {
        self.update(key, |worker| {
            worker.connection = worker.connection.filter(|it| *it != connection)
        });
    }

    /// The connection to the worker of a client. If that has gone, the client gets the one with the fewest clients;
    /// `None` if there is no worker.
    fn route_local(&mut self, assignment: &mut Option<WorkerName>) -> Option<u64> {
        let current = assignment.as_ref().and_then(|key| self.workers.get(key)?.connection);
        if current.is_some() {
            return current;
        }
        let (_, key) = self.by_load.first()?.clone();
        self.release(assignment.take().as_ref());
        let connection = self.update(&key, |worker| {
            worker.clients += 1;
            worker.connection
        })?;
        *assignment = Some(key);
        connection
    }

    /// The connection to the worker with the fewest clients.
    pub(super) fn least_loaded(&self) -> Option<u64> {
        let (_, key) = self.by_load.first()?;
        self.connection(key)
    }

    /// The connections to all workers.
    pub(super) fn connections(&self) -> impl Iterator<Item = u64> {
        self.workers.values().filter_map(|worker| worker.connection)
    }

    fn connection(&self, key: &WorkerName) -> Option<u64> {
        self.workers.get(key)?.connection
    }

    /// A client has gone.
    pub(super) fn release(&mut self, assignment: Option<&WorkerName>) {
        if let Some(key) = assignment {
            self.update(key, |worker| worker.clients -= 1);
        }
    }

    /// Changes a worker that is known. Without a connection and clients, it is forgotten.
    fn update<T>(&mut self, key: &WorkerName, change: impl FnOnce(&mut Worker) -> T) -> Option<T> {
        let worker = self.workers.get_mut(key)?;
        self.by_load.remove(&(worker.clients, key.clone()));
        let result = change(worker);
        match (worker.connection, worker.clients) {
            (Some(_), clients) => _ = self.by_load.insert((clients, key.clone())),
            (None, 0) => _ = self.workers.remove(key),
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
        assert_eq!(router.route_local(&mut ann), None, "no worker is there");
        assert_eq!((router.add_worker(&a, 1), router.add_worker(&b, 2)), (None, None));
        let (mut bob, mut eve) = (None, None);
        let first = [&mut ann, &mut bob].map(|client| router.route_local(client));
        assert_eq!(first, [Some(1), Some(2)], "each gets the one with fewer clients");
        router.remove_worker(&a, 1);
        assert_eq!(router.add_worker(&a, 3), None);
        assert_eq!(router.route_local(&mut ann), Some(3), "back before the next event");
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
