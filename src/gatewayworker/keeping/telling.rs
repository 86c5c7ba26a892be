//! A node's own side: its keeper is told who its clients are.
use std::collections::BTreeSet;
use std::net::SocketAddrV4;

use super::{Cluster, KeptClient, Report};
use crate::protocol::ids::Incarnation;

/// About how many bytes of clients go into one letter.
pub(super) const LETTER_BYTES: usize = 256 * 1024;

/// See the module.
#[derive(Debug, Default)]
pub struct Telling {
    keeper: Option<Incarnation>,
    /// Nodes that know this one's clients, and are the keeper no more.
    former: BTreeSet<Incarnation>,
    changes: Changes,
    /// Whether the keeper hasn't answered the last letter.
    waits: bool,
}

impl Telling {
    /// Goes by which nodes there are. `clients` are those of this node, `me`.
    pub fn set_cluster(
        &mut self,
        cluster: &Cluster,
        me: Incarnation,
        clients: impl Iterator<Item = u32>,
    ) {
        let keeper = cluster.keeper(me);
        if keeper != self.keeper {
            self.former.extend(self.keeper);
            (self.keeper, self.waits) = (keeper, false);
            match keeper {
                Some(_) => self.changes.begin(clients),
                None => self.changes.clients.clear(),
            }
        }
        self.former.retain(|node| cluster.nodes.contains_key(node) && Some(*node) != keeper);
    }

    /// A client has come, has another session, or is gone. Returns whether the keeper must hear of it.
    pub fn note(&mut self, client: u32) -> bool {
        self.keeper.is_some() && self.changes.clients.insert(client)
    }

    /// The next letter, and to whom it goes; `None` if there is nothing to tell. `address`: where workers reach this
    /// node.
    pub fn next(
        &mut self,
        address: SocketAddrV4,
        know: impl Fn(u32) -> Option<KeptClient>,
    ) -> Option<(Incarnation, Report)> {
        let keeper = self.keeper?;
        if let Some(letter) = self.changes.letter(address, know) {
            self.waits = true;
            return Some((keeper, letter));
        }
        // These forget the clients only now, so that at each moment somebody knows them.
        let former = *self.former.first()?;
        let (turn, gone, here) = (self.changes.turn, Vec::new(), Vec::new());
        Some((former, Report { node: address, turn, anew: true, whole: false, gone, here }))
    }

    /// Whether the keeper knows everything, or there is none.
    pub fn is_done(&self) -> bool {
        let is_told = !self.changes.anew && self.changes.clients.is_empty() && !self.waits;
        is_told || self.keeper.is_none()
    }

    /// Notes whether a node has taken its letter.
    pub fn answered(&mut self, by: Incarnation, taken: bool, clients: impl Iterator<Item = u32>) {
        self.waits &= self.keeper != Some(by);
        match taken {
            true if self.keeper != Some(by) => _ = self.former.remove(&by),
            false if self.keeper == Some(by) => self.changes.begin(clients),
            _ => {}
        }
    }
}

/// The clients that the keeper hasn't heard of as they are now.
#[derive(Debug, Default)]
struct Changes {
    /// How often it has begun.
    turn: u64,
    anew: bool,
    clients: BTreeSet<u32>,
}

impl Changes {
    /// There is a new keeper, or one that has missed something.
    fn begin(&mut self, clients: impl Iterator<Item = u32>) {
        *self = Self { turn: self.turn + 1, anew: true, clients: clients.collect() };
    }

    /// The next letter; `None` if the keeper knows everything.
    fn letter(
        &mut self,
        node: SocketAddrV4,
        know: impl Fn(u32) -> Option<KeptClient>,
    ) -> Option<Report> {
        if !self.anew && self.clients.is_empty() {
            return None;
        }
        let anew = std::mem::take(&mut self.anew);
        let (mut gone, mut here, mut bytes) = (Vec::new(), Vec::new(), 0);
        while bytes < LETTER_BYTES
            && let Some(client) = self.clients.pop_first()
        {
            match know(client) {
                Some(known) => {
                    bytes += size_of::<KeptClient>() + known.session.len();
                    here.push(known);
                }
                None => {
                    bytes += size_of::<u32>();
                    gone.push(client);
                }
            }
        }
        Some(Report { node, turn: self.turn, anew, whole: self.clients.is_empty(), gone, here })
    }
}
