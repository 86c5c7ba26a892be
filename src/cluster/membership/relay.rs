//! Finds one-hop relays to the members that have no link to this node. Pure.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::metadata::MemberState;
use super::snapshot::LiveMember;
use orbweb_members::view::{Links, NameHash};
use orbweb_protocol::ids::{Incarnation, NodeId};

/// Maximum number of relays kept per member: enough to have a fallback when one fails.
pub const RELAYS_MAX: usize = 4;

/// Returns, for each live member that this node has no link with, the linked peers that have a link to it. Peers whose
/// link the member also reports come first, because one endpoint of a broken link reports the failure before the other.
/// Ties are ordered by name. Members that no peer reaches are omitted.
pub fn relays(
    me: &NodeId,
    members: &[Arc<LiveMember>],
    linked: &[NodeId],
) -> BTreeMap<Incarnation, Vec<Incarnation>> {
    let linked: BTreeSet<&NodeId> = linked.iter().collect();
    let (direct, indirect): (Vec<_>, Vec<_>) =
        members.iter().filter(|m| m.id != *me).partition(|member| linked.contains(&member.id));
    if indirect.is_empty() {
        return BTreeMap::new();
    }
    let direct: Vec<(&NodeId, Links)> =
        direct.iter().map(|m| (&m.id, m.metadata.links())).collect();
    let relays_of = |member: &Arc<LiveMember>| -> Vec<Incarnation> {
        let (name, member_links) = (NameHash::of(&member.id.name), member.metadata.links());
        // A peer's list of missing links covers only `up` members. For any other member, its own list must confirm the
        // link.
        let is_up = member.metadata.state == MemberState::Up;
        let reaches = |(peer, links): &&(&NodeId, Links)| {
            links.reaches(name) && (is_up || member_links.reaches(NameHash::of(&peer.name)))
        };
        let mut candidates: Vec<_> = direct.iter().filter(reaches).collect();
        candidates.sort_by_key(|(peer, _)| !member_links.reaches(NameHash::of(&peer.name)));
        candidates.iter().map(|(peer, _)| peer.incarnation).take(RELAYS_MAX).collect()
    };
    let relayed = indirect.iter().map(|member| (member.id.incarnation, relays_of(member)));
    relayed.filter(|(_, relays)| !relays.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::live_member;

    fn member(name: &str, links: &[&str]) -> Arc<LiveMember> {
        let mut member = live_member(name, u128::from(name.as_bytes()[0]));
        member.metadata.links = links.iter().map(|l| NameHash::of(&l.parse().unwrap())).collect();
        member.metadata.links.sort();
        Arc::new(member)
    }

    #[test]
    fn an_unlinked_member_is_relayed_by_a_peer_linked_with_both() {
        let members = [
            member("a", &["b", "c"]),
            member("b", &["a", "c", "d"]),
            member("c", &["a", "b"]),
            member("d", &["b"]),
            member("e", &[]),
        ];
        let linked = [members[1].id.clone(), members[2].id.clone()];
        let relays = relays(&members[0].id, &members, &linked);
        let expected = [(Incarnation(u128::from(b'd')), vec![Incarnation(u128::from(b'b'))])];
        assert_eq!(relays, BTreeMap::from(expected));
    }

    #[test]
    fn a_relay_whose_link_both_endpoints_report_comes_first() {
        let members = [
            member("a", &["b", "c"]),
            member("b", &["a", "c", "d"]),
            member("c", &["a", "b", "d"]),
            member("d", &["c"]),
        ];
        let linked = [members[1].id.clone(), members[2].id.clone()];
        let [b, c, d] = [1, 2, 3].map(|index| members[index].id.incarnation);
        let relays = relays(&members[0].id, &members, &linked);
        assert_eq!(relays, BTreeMap::from([(d, vec![c, b])]));
    }

    #[test]
    fn a_link_to_an_older_incarnation_is_not_a_relay() {
        let members = [member("a", &[]), member("b", &["c"]), member("c", &["b"])];
        let mut old = members[1].id.clone();
        old.incarnation = Incarnation(0);
        assert!(relays(&members[0].id, &members, &[old]).is_empty());
    }
}
