//! Which nodes a claim asks and tells, and what it leaves out so that a large cluster stays cheap.
use super::*;
use crate::protocol::ids::Epoch;
use crate::protocol::peer::{RangeTerm, SlotRange, SlotTerm};

/// A claim of alice's slot.
fn prepare(live: Option<u64>) -> PeerFrame {
    let slot = alice().slot(SLOTS);
    let slots = vec![RangeTerm { slots: SlotRange { first: slot, last: slot }, term: 50 }];
    PeerFrame::Prepare { claim: 1, attempt: 0, slots, live }
}

#[test]
fn a_node_that_the_slots_do_not_concern_is_not_told_that_they_are_won() {
    let mut mesh = Mesh::new();
    let [dead, heir, third] = mesh.roles();
    mesh.announced.clear();
    mesh.kill(dead);
    assert_eq!(mesh.announced, []);
    assert_eq!(mesh.cores[&third].ownership().promised(alice().slot(SLOTS)).owner, heir);
    mesh.publish(third, "1");
}

#[test]
fn a_request_goes_to_the_heir_before_its_gateway_has_noticed_the_death() {
    for ask in [publication("1"), Ask::Read(Query::PresenceStats)] {
        let mut mesh = Mesh::new();
        let [dead, heir, gateway] = mesh.roles();
        mesh.cores.remove(&dead);
        let number = mesh.begin(gateway, alice(), ask);
        mesh.show(&[heir], &[heir, gateway], &[]);
        mesh.run(60);
        let reply = mesh.replies.get(&number);
        assert!(matches!(reply, Some(Reply::Published { .. } | Reply::Read(_))), "{reply:?}");
    }
}

#[test]
fn an_answer_names_the_live_nodes_unless_the_claimant_sees_the_same() {
    let mut mesh = Mesh::new();
    let [_, claimant, asked] = mesh.roles();
    let same = mesh.cores[&asked].ownership().outlook().live_hash();
    let answers = [Some(same), Some(same ^ 1), None].map(|live| {
        mesh.sent(asked, claimant, prepare(live)).into_iter().find_map(|frame| match frame {
            PeerFrame::Promise(it) => Some((it.live.len(), it.brief.map(|it| it.sees_same))),
            _ => None,
        })
    });
    assert_eq!(answers, [(0, Some(true)), (3, Some(false)), (3, None)].map(Some));
}

#[test]
fn a_witness_tells_a_former_owner_unless_the_claimant_asks_that_one_itself() {
    for sees_same in [false, true] {
        let mut mesh = Mesh::new();
        let [_, claimant, witness] = mesh.roles();
        let hash = mesh.cores[&witness].ownership().outlook().live_hash();
        let sent = mesh.sent(witness, claimant, prepare(Some(hash ^ u64::from(!sees_same))));
        assert_eq!(sent.iter().any(|frame| matches!(frame, PeerFrame::Fenced { .. })), !sees_same);
    }
}

#[test]
fn a_claim_that_waits_asks_a_former_owner_that_is_back() {
    let mut mesh = Mesh::new();
    let [away, heir, third] = mesh.roles();
    let (slot, silent) = (alice().slot(SLOTS), Incarnation(9));
    let promised_to = |mesh: &Mesh, node| mesh.cores[&node].ownership().promised(slot).owner;
    mesh.lost = |frame| matches!(frame, PeerFrame::Fenced { .. });
    mesh.show(&[heir], &[heir, third], &[silent]);
    assert_eq!([third, away].map(|node| promised_to(&mesh, node)), [heir, away]);
    mesh.show(&[heir], &[heir, third], &[silent, away]);
    assert!(!mesh.cores[&heir].ownership().owns(slot), "it waits for the silent node");
    assert_eq!(promised_to(&mesh, away), heir);
}

#[test]
fn a_lease_needs_as_many_nodes_as_a_claim() {
    let mut mesh = Mesh::with_copies(3);
    let ([owner, one, other], slot) = (mesh.roles(), alice().slot(SLOTS));
    let (number, epoch, channel, query) = (1, Epoch::NONE, alice(), Query::PresenceStats);
    let read = PeerFrame::Ask { number, slot, epoch, channel, options: OPTIONS, query };
    let Some(PeerFrame::Confirm { number, slots }) = mesh.sent(owner, one, read).pop() else {
        panic!("the owner asks nobody")
    };
    let answers = [one, one, other].map(|witness| {
        let sent = mesh.sent(owner, witness, PeerFrame::Confirmed { number, slots: slots.clone() });
        sent.iter().any(|frame| matches!(frame, PeerFrame::Answer { .. }))
    });
    assert_eq!(answers, [false, false, true]);
}

#[test]
fn a_node_that_may_have_missed_a_claim_gives_no_lease() {
    for is_cut_off in [false, true] {
        let mut mesh = Mesh::new();
        let ([owner, _, witness], slot) = (mesh.roles(), alice().slot(SLOTS));
        let ownership = mesh.cores[&witness].ownership();
        let slots = vec![SlotTerm { slot, term: ownership.promised(slot).term }];
        if is_cut_off {
            let outlook = Outlook::clone(ownership.outlook());
            let outlook = Outlook { view: view(&[witness]), serving: Serving::No, ..outlook };
            mesh.tell(witness, Event::Outlook(Arc::new(outlook)));
        }
        let sent = mesh.sent(witness, owner, PeerFrame::Confirm { number: 1, slots });
        let confirms = sent.iter().any(|frame| matches!(frame, PeerFrame::Confirmed { .. }));
        assert_eq!(confirms, !is_cut_off);
    }
}
