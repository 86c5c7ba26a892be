//! Applies the rules of [`orbweb_protocol::identity`] in a handshake: they keep out other clusters, and copied disks.
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::timeout;

use super::Mesh;
use super::refusal::HandshakeError;
use orbweb_protocol::identity::{Admission, Answer, DiskUser, Identity, Provenance};
use orbweb_protocol::link::{Hello, Refusal};
use orbweb_protocol::membership::MemberAddress;
use orbweb_runtime::tasks::lock;

/// A new node looks for its seeds for this long, before a cluster that remembers its address may take it in.
const SEED_TIMEOUT_MS: u64 = 2_000;
/// How long a new node waits for its other seeds before it joins the cluster at the first one. They may be down.
const OTHER_SEEDS_TIMEOUT: Duration = Duration::from_millis(500);

impl Mesh {
    pub(super) fn set_admission(&self, admission: Admission) {
        let mut current = lock(&self.admission);
        self.history.send_modify(|history| history.record_own(&admission, self.age_ms()));
        *current = admission;
    }

    /// Records the addresses in a valid hello.
    pub(super) fn record_addresses(&self, hello: &Hello) {
        let seeds = &lock(&self.admission).seeds;
        self.history.send_modify(|history| history.record_hello(hello, seeds, self.age_ms()));
    }

    /// Returns the addresses for this node's hello.
    pub(super) fn addresses_to_report(&self, own: Provenance) -> Vec<MemberAddress> {
        let Some(cluster) = own.identity.cluster else { return Vec::new() };
        let admission = lock(&self.admission);
        self.history.borrow().to_report(cluster, &admission)
    }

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
        let is_reused =
            |ours| self.history.borrow().is_reused(ours, self.config.advertise, self.age_ms());
        Provenance {
            identity: Identity { cluster, ..stored.identity },
            is_unattached: is_new && has_tried_seeds,
            has_reused_address: cluster.is_some_and(is_reused),
            // A node that has moved must not give way when its old machine boots again.
            is_renamed: stored.is_renamed && !admission.is_name_accepted,
        }
    }

    /// Checks the node that has answered at an address which this node has dialled.
    pub(super) async fn check_cluster(
        &self,
        address: SocketAddr,
        hello: &Hello,
    ) -> Result<(), HandshakeError> {
        let theirs = hello.provenance.unwrap_or_default();
        if theirs.identity.cluster.is_some() && self.provenance().identity.cluster.is_none() {
            self.wait_for_other_seeds(address).await;
        }

        let own = self.provenance();
        let me = self.incarnation();
        let is_me = |member: &MemberAddress| {
            member.name == self.config.node.name && member.address == self.config.advertise
        };
        let remembers_me = hello.addresses.iter().any(is_me);
        let answer = Answer {
            me,
            own,
            address,
            peer: &hello.node,
            theirs,
            remembers_me,
            now_ms: self.age_ms(),
        };
        let admission = lock(&self.admission);
        let mut is_admitted = false;
        self.history.send_modify(|history| is_admitted = admission.admit(&answer, history));
        if is_admitted {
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

    /// Waits for the hellos of the other seeds, which may dispute the address. The cluster that `join` was written for
    /// reports all of them in its first hello, so usually there is no wait.
    async fn wait_for_other_seeds(&self, address: SocketAddr) {
        let mut others = lock(&self.admission).seeds.clone();
        others.retain(|seed| *seed != address);

        let mut history = self.history.subscribe();
        let all_known = history.wait_for(|history| others.iter().all(|seed| history.knows(*seed)));
        let _in_time = timeout(OTHER_SEEDS_TIMEOUT, all_known).await.is_ok();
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
