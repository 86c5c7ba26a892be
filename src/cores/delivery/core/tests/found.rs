//! Bugs that the simulations found, each by the frames that show it alone.
use super::*;
use crate::ownership::holding::Holding;
use crate::protocol::ids::{Epoch, StreamEpoch};
use crate::protocol::message::{OperationId, Publication};
use crate::protocol::peer::{
    ChannelInterest, ComparedSlot, EntryCopy, LooseCopy, LoosePublication, SlotDigest,
    SlotInterest, Span, StreamTop,
};

#[test]
fn an_owner_answers_a_gateway_that_has_promised_it_nothing() {
    let mut mesh = Mesh::new();
    let nodes = mesh.roles();
    mesh.publish(nodes[0], "1");
    let late = Incarnation(4);
    mesh.cores.insert(late, Core::new(late, SETTINGS, 4));
    mesh.lost = |frame| matches!(frame, PeerFrame::Owned { .. });
    mesh.show(&[late], &nodes, &[]);
    assert_eq!(mesh.history(late), Ok(1));
    let promised = mesh.cores[&late].ownership().promised(alice().slot(SLOTS));
    assert_eq!(promised, Epoch::NONE);
}

#[test]
fn a_gateway_that_was_shown_more_is_not_set_back_while_others_may_know_the_rest() {
    let mut mesh = Mesh::new();
    let [dead, owner, gateway] = mesh.roles();
    mesh.publish(gateway, "1");
    mesh.kill(dead);
    mesh.run(1_000);
    let slot = alice().slot(SLOTS);
    let top = mesh.cores[&owner].ownership().holding(slot).expect("a copy").tops()[0].position;
    let told = |mesh: &mut Mesh| {
        let position = Some(Position { offset: top.offset + 5, ..top });
        let channel =
            ChannelInterest { channel: alice(), options: OPTIONS, position, present: vec![] };
        let interest = SlotInterest { slot, channels: vec![channel] };
        let frame = PeerFrame::Interest { interest, span: Span::default() };
        let sets_back = |frame: &PeerFrame| {
            matches!(frame, PeerFrame::Lost { .. } | PeerFrame::DigestAnswer { .. })
        };
        mesh.sent(owner, gateway, frame).iter().any(sets_back)
    };
    assert!(!told(&mut mesh), "the dead node may come back with what the gateway has seen");
    mesh.run(6_000);
    assert!(told(&mut mesh));
}

#[test]
fn a_slot_is_compared_until_no_earlier_question_can_reach_an_owner() {
    for by_owner in [true, false] {
        let mut mesh = Mesh::new();
        let [owner, other, gateway] = mesh.roles();
        mesh.attach(gateway, 1);
        mesh.detach(gateway, 1);
        let (slot, mut compared) = (alice().slot(SLOTS), Vec::new());
        let from = if by_owner { owner } else { other };
        let mut core = mesh.cores.remove(&gateway).expect("a node");
        let began = mesh.now;
        for now in (began..began + 40_000).step_by(50) {
            let mut actions = Vec::new();
            core.handle(Event::Tick, Millis(now), &mut actions);
            let asks = |action: &Action| match action {
                Action::Send(Sending { frame: PeerFrame::Digest { slots }, .. }) => {
                    slots.iter().any(|SlotDigest { slot: of, .. }| *of == slot)
                }
                _ => false,
            };
            if actions.iter().any(asks) {
                compared.push(now - began);
                let slots = vec![ComparedSlot { slot, equal: true, tops: 1 }];
                let frames = vec![PeerFrame::DigestAnswer { slots }];
                core.handle(Event::Frames { from, frames }, Millis(now), &mut Vec::new());
            }
        }
        let last = *compared.last().expect("a comparison");
        assert!(last > 2 * OPERATION_MS, "{compared:?}");
        assert_eq!(last < 20_000, by_owner, "only the owner can end it: {compared:?}");
    }
}

#[test]
fn an_owner_places_what_a_copy_has_though_a_stream_in_it_does_not_fit() {
    let mut mesh = Mesh::new();
    let [owner, holder, third] = mesh.roles();
    let slot = alice().slot(SLOTS);
    mesh.publish(third, "1");
    let digest = SlotDigest { slot, digest: 1 };
    let asked = mesh.sent(owner, holder, PeerFrame::Stray { slots: vec![digest] });
    let pull = asked.iter().find_map(|frame| match frame {
        PeerFrame::Pull { pull, .. } => Some(*pull),
        _ => None,
    });
    // The copy continues alice's inbox at a place that the owner doesn't have.
    let holding = |mesh: &Mesh| mesh.cores[&owner].ownership().holding(slot).cloned();
    let mut theirs = holding(&mesh).expect("a copy");
    let top = theirs.tops()[0].position;
    let at = |offset| Position { offset, ..top };
    for number in 2..=4 {
        let operation = OperationId { gateway: third, number };
        let begun = (top.epoch.epoch, top.epoch.index);
        theirs.append(&alice(), OPTIONS, begun, operation, Arc::default(), None, Millis(mesh.now));
    }
    let have = [StreamTop { channel: alice(), position: at(3) }];
    let mut copies = theirs.copies(slot, &have, Millis(mesh.now));
    let mut names = (0..).map(|n| Channel::parse(&format!("c{n}")).expect("a name"));
    let channel = names.find(|channel| channel.slot(SLOTS) == slot).expect("one of many");
    let epoch = StreamEpoch { epoch: Epoch { term: 1, owner: holder }, index: 1 };
    let publication = Publication { epoch, offset: 4, message: Arc::default() };
    let operation = OperationId { gateway: holder, number: 9 };
    let entry = EntryCopy { publication, operation, ttl_ms: 60_000 };
    let follows = Position { epoch, offset: 3 };
    let publication = LoosePublication { options: OPTIONS, follows, entry };
    copies[0].loose.push(LooseCopy { channel: channel.clone(), publication });
    let pull = pull.expect("the owner lacks it");
    let copy = PeerFrame::Pulled { claim: 0, pull, number: 1, copies, last: true };
    let answers = mesh.sent(owner, holder, copy);
    assert!(answers.contains(&PeerFrame::PulledAck { pull, number: 0 }), "it doesn't fit");
    let holding: Holding = holding(&mesh).expect("a copy");
    assert_eq!(holding.stream(&alice()).map(|stream| stream.len()), Some(1));
    let placed = holding.stream(&channel).map(|stream| stream.len());
    assert_eq!((placed, holding.loose()), (Some(1), 0));
}

#[test]
fn what_was_refused_and_comes_again_late_does_not_break_its_senders_order() {
    let mut mesh = Mesh::new();
    let [owner, follower, gateway] = mesh.roles();
    mesh.tell(owner, Event::Rooms([(follower, crate::ownership::headroom::Headroom::No)].into()));
    // The gateway hears no answer, and seems dead to the others for a while.
    mesh.lost = |frame| matches!(frame, PeerFrame::Result { .. });
    mesh.begin(gateway, alice(), publication("1"));
    mesh.tell(owner, Event::Rooms(BTreeMap::new()));
    mesh.begin(gateway, alice(), publication("2"));
    mesh.show(&[owner, follower], &[owner, follower], &[]);
    mesh.run(2_500);
    mesh.lost = |_| false;
    mesh.see(&[owner, follower, gateway]);
    mesh.run(1_000);
    let history = History { limit: 10, since: None, reverse: false, bytes: u32::MAX };
    let read = answer(mesh.ask(owner, Ask::Read(Query::History(history))));
    let Ok(Answer::History { publications, .. }) = read else { panic!("no history: {read:?}") };
    let [first, second] = &publications[..] else { panic!("{publications:?}") };
    assert_eq!([&first.message.data, &second.message.data], ["2", "1"]);
    assert!(first.epoch < second.epoch, "within an epoch the sender's order holds");
}
