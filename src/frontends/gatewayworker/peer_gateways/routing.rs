//! Determines which peer gateways a request must be sent to.
use smallvec::SmallVec;

use super::{NameHash, NodeList, PeerGateways, block_of, deduplicated};
use crate::mutant::{Rule, is_disabled};
use crate::request::{PhpQuery, PhpRequest, Recipients, SelectFilter};
use crate::roster::Standing;

impl PeerGateways {
    /// The peers whose clients a command affects.
    pub(crate) fn command_targets(&self, request: &PhpRequest<'_>) -> NodeList {
        match request {
            PhpRequest::WorkerHello(_)
            | PhpRequest::GatewayClientHello(_)
            | PhpRequest::Query(_) => NodeList::new(),
            PhpRequest::Send(Recipients::One(client), _)
            | PhpRequest::Kick(client, _)
            | PhpRequest::Destroy(client)
            | PhpRequest::Change(client, _) => self.peers_with_clients(&[*client]),
            PhpRequest::Send(Recipients::All { .. }, _) => self.all(),
            PhpRequest::Send(Recipients::Listed(clients), _) => self.peers_with_clients(clients),
            PhpRequest::Send(Recipients::Users(users), _) => {
                self.peers_that_may_have(hash_names(users, NameHash::user))
            }
            PhpRequest::Send(Recipients::Groups { groups, .. }, _) => {
                self.peers_that_may_have(hash_names(groups, NameHash::group))
            }
            PhpRequest::Ungroup(group) => {
                self.peers_that_may_have([NameHash::group(group)].into_iter())
            }
        }
    }

    /// The peers that contribute to the response to a query. The clients of a failed peer count as offline.
    pub(crate) fn query_targets(&self, query: &PhpQuery<'_>) -> NodeList {
        let worst = if is_disabled(Rule::QuerySuspectedGateway) {
            Standing::Live
        } else {
            Standing::Suspected
        };
        let mut peers = self.peers_with_results(query);
        peers.retain(|node| self.peers.get(node).is_some_and(|peer| peer.standing <= worst));
        peers
    }

    fn peers_with_results(&self, query: &PhpQuery<'_>) -> NodeList {
        match query {
            PhpQuery::Sessions | PhpQuery::Groups | PhpQuery::CountOfGroup(b"") => self.all(),
            PhpQuery::Session(client) | PhpQuery::IsOnline(client) => {
                self.peers_with_clients(&[*client])
            }
            PhpQuery::SessionsOfGroup(group) | PhpQuery::CountOfGroup(group) => {
                self.peers_with_names([NameHash::group(group)].into_iter())
            }
            PhpQuery::ClientsOfUser(user) => {
                self.peers_with_names([NameHash::user(user)].into_iter())
            }
            PhpQuery::ClientsOfUsers(users) => {
                self.peers_with_names(hash_names(users, NameHash::user))
            }
            PhpQuery::CountsOfGroups(groups) => {
                self.peers_with_names(hash_names(groups, NameHash::group))
            }
            PhpQuery::Select(select) => match &select.filter {
                None => self.all(),
                Some(SelectFilter { groups, uid, clients }) => {
                    let named = hash_names(&groups.0, NameHash::group)
                        .chain(hash_names(&uid.0, NameHash::user));
                    deduplicated(
                        self.peers_with_names(named)
                            .into_iter()
                            .chain(self.peers_with_clients(&clients.0)),
                    )
                }
            },
        }
    }

    /// Whether a command concerns one client, of this node or of a peer.
    pub(super) fn is_for_known_client(&self, request: &PhpRequest<'_>) -> bool {
        match request {
            PhpRequest::Send(Recipients::One(client), _)
            | PhpRequest::Kick(client, _)
            | PhpRequest::Destroy(client)
            | PhpRequest::Change(client, _) => {
                let block = block_of(*client);
                self.ids.owns(block) || self.block_owners.contains_key(&block)
            }
            _ => false,
        }
    }

    /// Whether a command for a client is forwarded to a peer that is live.
    pub(crate) fn is_at_live_peer(&self, client: u32) -> bool {
        let peer = self.block_owners.get(&block_of(client)).and_then(|node| self.peers.get(node));
        peer.is_some_and(|peer| peer.standing == Standing::Live)
    }

    fn all(&self) -> NodeList {
        self.peers.keys().copied().collect()
    }

    fn peers_with_clients(&self, clients: &[u32]) -> NodeList {
        deduplicated(
            clients.iter().filter_map(|client| self.block_owners.get(&block_of(*client))).copied(),
        )
    }

    /// Includes the peers that are missing or silent: they can't advertise the users and groups that they have gained meanwhile.
    fn peers_that_may_have(&self, hashes: impl Iterator<Item = NameHash>) -> NodeList {
        let missing = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.standing != Standing::Live || peer.skipped.is_stale());
        deduplicated(
            self.peers_with_names(hashes).into_iter().chain(missing.map(|(node, _)| *node)),
        )
    }

    fn peers_with_names(&self, hashes: impl Iterator<Item = NameHash>) -> NodeList {
        // Without peers, no name needs to be hashed.
        if self.peers.is_empty() {
            return NodeList::new();
        }
        let hashes: SmallVec<[NameHash; 4]> = hashes.collect();
        let advertised =
            hashes.iter().filter_map(|hash| self.peers_by_name_hash.get(hash)).flatten().copied();
        let pending = self
            .peers
            .iter()
            .filter(|(_, peer)| hashes.iter().any(|hash| peer.pending_hashes.contains(hash)));
        deduplicated(advertised.chain(pending.map(|(node, _)| *node)))
    }
}

pub(super) fn hash_names<N: AsRef<[u8]>>(
    names: &[N],
    hash: fn(&[u8]) -> NameHash,
) -> impl Iterator<Item = NameHash> {
    names.iter().map(move |name| hash(name.as_ref()))
}
