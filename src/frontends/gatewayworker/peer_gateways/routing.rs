//! Determines which peer gateways a request must be sent to.
use smallvec::SmallVec;

use super::{NameHash, NodeList, PeerGateways, block_of, deduplicated};
use crate::request::{PhpQuery, PhpRequest, Recipients, SelectFilter};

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
            | PhpRequest::Change(client, _) => self.with_clients(&[*client]),
            PhpRequest::Send(Recipients::All { .. }, _) => self.all(),
            PhpRequest::Send(Recipients::Listed(clients), _) => self.with_clients(clients),
            PhpRequest::Send(Recipients::Users(users), _) => {
                self.with_tags(tags(users, NameHash::user))
            }
            PhpRequest::Send(Recipients::Groups { groups, .. }, _) => {
                self.with_tags(tags(groups, NameHash::group))
            }
            PhpRequest::Ungroup(group) => self.with_tags([NameHash::group(group)].into_iter()),
        }
    }

    /// The peers that contribute to the response to a query.
    pub(crate) fn query_targets(&self, query: &PhpQuery<'_>) -> NodeList {
        match query {
            PhpQuery::Sessions | PhpQuery::Groups | PhpQuery::CountOfGroup(b"") => self.all(),
            PhpQuery::Session(client) | PhpQuery::IsOnline(client) => self.with_clients(&[*client]),
            PhpQuery::SessionsOfGroup(group) | PhpQuery::CountOfGroup(group) => {
                self.with_tags([NameHash::group(group)].into_iter())
            }
            PhpQuery::ClientsOfUser(user) => self.with_tags([NameHash::user(user)].into_iter()),
            PhpQuery::ClientsOfUsers(users) => self.with_tags(tags(users, NameHash::user)),
            PhpQuery::CountsOfGroups(groups) => self.with_tags(tags(groups, NameHash::group)),
            PhpQuery::Select(select) => match &select.filter {
                None => self.all(),
                Some(SelectFilter { groups, uid, clients }) => {
                    let named =
                        tags(&groups.0, NameHash::group).chain(tags(&uid.0, NameHash::user));
                    deduplicated(
                        self.with_tags(named).into_iter().chain(self.with_clients(&clients.0)),
                    )
                }
            },
        }
    }

    fn all(&self) -> NodeList {
        self.peers.keys().copied().collect()
    }

    fn with_clients(&self, clients: &[u32]) -> NodeList {
        deduplicated(
            clients.iter().filter_map(|client| self.block_owners.get(&block_of(*client))).copied(),
        )
    }

    fn with_tags(&self, tags: impl Iterator<Item = NameHash>) -> NodeList {
        // Without peers, no name needs to be hashed.
        if self.peers.is_empty() {
            return NodeList::new();
        }
        let tags: SmallVec<[NameHash; 4]> = tags.collect();
        let advertised =
            tags.iter().filter_map(|tag| self.peers_by_tag.get(tag)).flatten().copied();
        let pending = self
            .peers
            .iter()
            .filter(|(_, peer)| tags.iter().any(|tag| peer.pending_tags.contains(tag)));
        deduplicated(advertised.chain(pending.map(|(node, _)| *node)))
    }
}

fn tags<N: AsRef<[u8]>>(names: &[N], tag: fn(&[u8]) -> NameHash) -> impl Iterator<Item = NameHash> {
    names.iter().map(move |name| tag(name.as_ref()))
}
