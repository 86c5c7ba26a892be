//! Applies the rules of [`orbweb_protocol::identity`] in a handshake: they keep out other clusters, and copied disks.
use std::net::SocketAddr;

use super::Mesh;
use super::refusal::HandshakeError;
use orbweb_protocol::identity::{DiskUser, Identity, Provenance};
use orbweb_protocol::link::{Hello, Refusal};
use orbweb_runtime::tasks::lock;

/// A new node looks for its seeds for this long, before a cluster that remembers its address may take it in.
const SEED_TIMEOUT_MS: u64 = 2_000;

impl Mesh {
    /// Returns the identity fields of this node's hello.
    pub(super) fn provenance(&self) -> Provenance {
        let stored = self.config.provenance;
        let links = self.registry.links();
        let admission = lock(&self.admission);

        // The cluster's identity arrives by gossip only some rounds after the first link.
        let linked = links.iter().map(|link| link.provenance.identity.cluster);
        let cluster = linked.chain([admission.cluster, stored.identity.cluster]).flatten().min();

        let is_new = cluster.is_none() || stored.identity.cluster.is_none() && !self.was_linked();
        let has_tried_seeds = stored.is_unattached || self.age_ms() >= SEED_TIMEOUT_MS;
        Provenance {
            identity: Identity { cluster, ..stored.identity },
            is_unattached: is_new && has_tried_seeds,
            // A node that has moved must not give way when its old machine boots again.
            is_renamed: stored.is_renamed && !admission.is_name_accepted,
        }
    }

    /// Checks the node that has answered at an address which this node has dialled.
    pub(super) fn check_cluster(
        &self,
        address: SocketAddr,
        hello: &Hello,
    ) -> Result<(), HandshakeError> {
        let theirs = hello.provenance.unwrap_or_default();
        let own = self.provenance();
        if lock(&self.admission).admits(own, address, &hello.node, theirs) {
            return Ok(());
        }

        Err(match theirs.identity.cluster.zip(own.identity.cluster) {
            Some((yours, ours)) => {
                HandshakeError::RefusedByUs(Refusal::OtherCluster { yours, ours })
            }
            None => {
                HandshakeError::Other("one of the two nodes has yet to join a cluster".to_owned())
            }
        })
    }

    /// Refuses the link if one of its nodes has a copy of the other's disk, or the peer one of a responsive node's.
    /// `own` is the hello that the peer has got, so that both nodes take the same one for the copy.
    pub(super) async fn check_disk(
        &self,
        own: &Hello,
        hello: &Hello,
    ) -> Result<(), HandshakeError> {
        let refuse = |copy: DiskUser<'_>, original: DiskUser<'_>| {
            Err(HandshakeError::RefusedByUs(Refusal::CopiedDisk {
                copy: copy.node.clone(),
                original: original.node.clone(),
            }))
        };
        let [me, peer] = [own, hello].map(DiskUser::of);
        if peer.is_copy_of(&me) {
            return refuse(peer, me);
        } else if me.is_copy_of(&peer) {
            return refuse(me, peer);
        }

        for link in self.registry.links() {
            let linked = DiskUser {
                node: &link.id,
                provenance: link.provenance,
                age_ms: link.peer_uptime_ms(),
            };
            if peer.is_copy_of(&linked) && link.ping().await {
                return refuse(peer, linked);
            }
        }
        Ok(())
    }
}
