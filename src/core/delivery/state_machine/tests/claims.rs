//! Which nodes a claim contacts, and which messages it omits so that claims stay cheap in a large cluster.
use super::*;
use orbweb_protocol::peer::{RangeTerm, SlotRange};

/// A claim of alice's slot.
fn prepare(live_hash: u64) -> PeerFrame {
    let slot = alice().slot(SLOTS);
    let slots = vec![RangeTerm { slots: SlotRange { first: slot, last: slot }, term: 50 }];
    PeerFrame::Prepare { claim: 1, attempt: 0, slots, live_hash }
}

#[test]
fn a_won_claim_is_not_announced_to_unaffected_nodes() {
    let mut mesh = Mesh::new();
    let [dead, successor, third] = mesh.roles();
    mesh.announced_to.clear();
    mesh.kill(dead);
    assert_eq!(mesh.announced_to, []);
    assert_eq!(mesh.machines[&third].ownership().promised(alice().slot(SLOTS)).owner, successor);
    mesh.publish(third, "1");
}

#[test]
fn a_request_reaches_the_successor_before_its_requester_detects_the_failure() {
    for kind in [publication("1"), RequestKind::Read(Query::PresenceStats)] {
        let mut mesh = Mesh::new();
        let [dead, successor, requester] = mesh.roles();
        mesh.machines.remove(&dead);
        let number = mesh.start_request(requester, alice(), kind);
        mesh.set_view_on(&[successor], &[successor, requester], &[]);
        mesh.run(60);
        let reply = mesh.replies.get(&number);
        assert!(matches!(reply, Some(Reply::Published { .. } | Reply::Read(_))), "{reply:?}");
    }
}

#[test]
fn a_promise_lists_the_live_nodes_unless_the_claimant_sees_the_same_ones() {
    let mut mesh = Mesh::new();
    let [_, claimant, receiver] = mesh.roles();
    let same = mesh.machines[&receiver].ownership().cluster_state().live_hash();
    let responses = [same, same ^ 1].map(|live| {
        mesh.inject_frame(receiver, claimant, prepare(live)).into_iter().find_map(|frame| {
            match frame {
                PeerFrame::Promise(it) => {
                    Some((it.live.len(), it.omissions.map(|it| it.same_live_nodes)))
                }
                _ => None,
            }
        })
    });
    assert_eq!(responses, [(0, Some(true)), (3, Some(false))].map(Some));
}

/// A grantor is a node that confirms an owner by granting it a read lease.
#[test]
fn a_grantor_fences_a_former_owner_unless_the_claimant_contacts_it_directly() {
    for sees_same in [false, true] {
        let mut mesh = Mesh::new();
        let [_, claimant, grantor] = mesh.roles();
        let hash = mesh.machines[&grantor].ownership().cluster_state().live_hash();
        let sent = mesh.inject_frame(grantor, claimant, prepare(hash ^ u64::from(!sees_same)));
        assert_eq!(sent.iter().any(|frame| matches!(frame, PeerFrame::Fenced { .. })), !sees_same);
    }
}

#[test]
fn a_pending_claim_contacts_a_former_owner_that_returns() {
    let mut mesh = Mesh::new();
    let [former_owner, successor, third] = mesh.roles();
    let (slot, unresponsive) = (alice().slot(SLOTS), Incarnation(9));
    let promised_to = |mesh: &Mesh, node| mesh.machines[&node].ownership().promised(slot).owner;
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Fenced { .. });
    mesh.set_view_on(&[successor], &[successor, third], &[unresponsive]);
    assert_eq!(
        [third, former_owner].map(|node| promised_to(&mesh, node)),
        [successor, former_owner]
    );
    mesh.set_view_on(&[successor], &[successor, third], &[unresponsive, former_owner]);
    assert!(
        !mesh.machines[&successor].ownership().owns(slot),
        "it waits for the unresponsive node"
    );
    assert_eq!(promised_to(&mesh, former_owner), successor);
}

#[test]
fn a_new_owner_reads_no_history_if_others_still_see_the_members_that_it_has_lost() {
    for others_see_them in [false, true] {
        let mut mesh = Mesh::new();
        let all @ [first, second, successor, other] = [1, 2, 3, 4].map(Incarnation);
        mesh.machines.insert(other, StateMachine::new(other, SETTINGS, 4));
        mesh.set_view(&all);
        mesh.run(1_000);
        mesh.machines.retain(|node, _| ![first, second].contains(node));
        mesh.drop_if = |frame| matches!(frame, PeerFrame::Promise(_));
        mesh.set_view_on(
            if others_see_them { &all[2..3] } else { &all[2..] },
            &[successor, other],
            &[],
        );
        let ownership = mesh.machines[&successor].ownership();
        let is_claimed =
            |slot| ownership.promised(slot).owner == successor && !ownership.owns(slot);
        let mut channels = (0..256).flat_map(|n| Channel::parse(&format!("room{n}")));
        let channel = channels.find(|it| is_claimed(it.slot(SLOTS))).expect("a claim");

        // By then they have been gone for so long that their departure alone no longer counts.
        mesh.run(5_500);
        mesh.drop_if = |_| false;
        mesh.run(2_000);
        assert!(mesh.machines[&successor].ownership().owns(channel.slot(SLOTS)));

        let history = HistoryQuery { limit: 1, since: None, reverse: false, bytes: u32::MAX };
        let reply = mesh.request_on(successor, channel, RequestKind::Read(Query::History(history)));
        assert_eq!(
            matches!(reply, Reply::Failed(ErrorCode::Internal)),
            others_see_them,
            "{reply:?}"
        );
    }
}
