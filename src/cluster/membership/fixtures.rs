//! Members and snapshots for tests, also those of other crates.
use std::collections::BTreeMap;
use std::sync::Arc;

use orbweb_members::quorum::{Membership, QuorumState, Verdict};
use orbweb_members::serving::Serving;
use orbweb_members::view::View;
use orbweb_protocol::headroom::Headroom;
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::time::Millis;

use crate::snapshot::LiveMember;
use crate::versions::VersionTracker;
use crate::{MemberState, Snapshot, metadata};

/// A live `up` member without links.
pub fn live_member(name: &str, incarnation: u128) -> LiveMember {
    LiveMember {
        id: NodeId {
            name: name.parse().expect("a valid name"),
            incarnation: Incarnation(incarnation),
        },
        address: ([127, 0, 0, 1], 7400).into(),
        metadata: metadata::MemberMetadata {
            incarnation: Incarnation(incarnation),
            client_url: String::new(),
            state: MemberState::Up,
            links: Vec::new(),
            unlinked: None,
            member_digest: None,
            distrusted: Vec::new(),
            quorum: QuorumState::default(),
            cluster: None,
            layout: None,
            protocol: 1,
            copies: 2,
            slots: 16384,
            weight: 1,
            zone: None,
            impairment: None,
            disk_latency: None,
            has_stalled: false,
            headroom: Headroom::Enough,
            gatewayworker: None,
            redis: None,
            gateways: vec![],
        },
    }
}

/// The snapshot of the first of these members, with all `up` ones in the view.
pub fn snapshot_of(members: Vec<Arc<LiveMember>>) -> Snapshot {
    let up = members.iter().filter(|member| member.metadata.state == MemberState::Up);
    Snapshot {
        me: members[0].id.clone(),
        view: View::new(up.map(|member| member.to_view_member())),
        damped: Vec::new(),
        lowest_version: VersionTracker::new(1).observe(&members, Millis(0)),
        dial_targets: Vec::new(),
        relays: BTreeMap::new(),
        seeds: Vec::new(),
        unresolved_seeds: Vec::new(),
        has_seeds: true,
        has_link: members.len() > 1,
        dead: Vec::new(),
        stalled: false,
        is_stale: false,
        gossip_interval_ms: 100,
        quorum: Verdict { serving: Serving::Full, ..Verdict::default() },
        membership_to_save: Membership::default(),
        absent: BTreeMap::new(),
        vacated: Vec::new(),
        missing_seeds: Vec::new(),
        healthy: true,
        identity: Default::default(),
        replaced_by: None,
        members,
    }
}
