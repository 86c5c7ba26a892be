//! Converts the nodes that chitchat reports as live into the input of the member tracker. The gossip task calls this. A
//! node's metadata is parsed again only when it changes.
use std::collections::BTreeMap;
use std::sync::Arc;

use chitchat::{ChitchatId, NodeState};

use super::liveness::MemberObservation;
use super::member_tracker::MemberTracker;
use super::metadata::MemberMetadata;
use super::snapshot::LiveMember;
use orbweb_protocol::ids::NodeId;

/// The nodes that chitchat reports as live.
#[derive(Default)]
pub(super) struct LiveNodes {
    pub(super) observations: Vec<MemberObservation>,
    /// For each node, the version at which its metadata was parsed, and the result; `None` if it was invalid.
    cache: BTreeMap<ChitchatId, (u64, Option<MemberObservation>)>,
}

impl LiveNodes {
    /// Takes the live nodes from chitchat, and warns about those that belong to another cluster.
    pub(super) fn update(
        &mut self,
        states: &BTreeMap<ChitchatId, NodeState>,
        tracker: &MemberTracker,
    ) {
        self.cache.retain(|id, _| states.contains_key(id));
        for (id, state) in states {
            let version = state.max_version();
            let cached = self.cache.get(id);
            if cached.is_some_and(|(cached_version, _)| *cached_version == version) {
                continue;
            }
            let observation = parse_observation(id, state);
            let is_new = cached.is_none_or(|(_, before)| before.is_none());
            if let Some(foreign) =
                observation.as_ref().filter(|s| is_new && !tracker.is_same_cluster(&s.member))
            {
                let (metadata, own) = (&foreign.member.metadata, &tracker.me().metadata);
                tracing::warn!(
                    peer = %foreign.member.id, slots = metadata.slots, copies = metadata.copies,
                    protocol = metadata.protocol, expected_slots = own.slots,
                    expected_copies = own.copies, "member.refused"
                );
            }
            self.cache.insert(id.clone(), (version, observation));
        }
        self.observations = self.cache.values().filter_map(|(_, s)| s.clone()).collect();
    }
}

/// Returns `None` if the metadata is invalid or incomplete.
pub(super) fn parse_observation(id: &ChitchatId, state: &NodeState) -> Option<MemberObservation> {
    let metadata = match MemberMetadata::parse(|key| state.get(key)) {
        Ok(metadata) => metadata,
        Err(error) => {
            tracing::debug!(peer = %id.node_id, %error, "member.unreadable");
            return None;
        }
    };
    let name = id.node_id.parse().ok()?;
    let member = LiveMember {
        id: NodeId { name, incarnation: metadata.incarnation },
        address: id.gossip_advertise_addr,
        metadata,
    };
    Some(MemberObservation { generation: id.generation_id, member: Arc::new(member) })
}
