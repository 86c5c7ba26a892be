//! Slots that change owners: what a new owner shows, and which copies others drop.
use super::*;
use crate::ownership::holding::Holding;
use crate::protocol::ids::{Epoch, StreamEpoch};
use crate::protocol::message::{OperationId, Publication};
use crate::protocol::peer::{
    Change, EntryCopy, FollowedSlot, KeptSlot, RangeTerm, SlotRange, SlotTail,
};

#[test]
fn a_new_owner_shows_at_once_what_one_death_can_not_have_taken() {
    let mut mesh = Mesh::new();
    let [owner, _, gateway] = mesh.roles();
    mesh.publish(gateway, "1");
    mesh.kill(owner);
    assert_eq!(mesh.history(gateway), Ok(1));
}

#[test]
fn a_new_owner_shows_nothing_as_current_while_a_living_node_is_silent() {
    let mut mesh = Mesh::new();
    let [owner, follower, gateway] = mesh.roles();
    mesh.publish(gateway, "1");
    mesh.set(gateway, "k", "1");
    let slot = alice().slot(SLOTS);
    let with = |silent| [follower, gateway, silent];
    let owner_has_it =
        |silent: &_| Placement::compute(&view(&with(*silent)), SLOTS).home(slot) == Some(follower);
    let silent = (4..).map(Incarnation).find(owner_has_it).expect("one that takes other slots");
    mesh.cores.remove(&owner);
    mesh.see(&with(silent));
    mesh.run(1_500);
    assert!(mesh.cores[&follower].ownership().owns(slot));
    assert_eq!(mesh.history(gateway), Err(ErrorCode::Internal));
    assert_eq!(
        mesh.ask(gateway, Ask::Read(Query::Attributes(None))),
        Reply::Failed(ErrorCode::Internal)
    );
    mesh.cores.insert(silent, Core::new(silent, SETTINGS, 4));
    mesh.show(&[silent], &with(silent), &[]);
    mesh.run(1_500);
    assert_eq!(mesh.history(gateway), Ok(1));
    assert_eq!(mesh.get(gateway), one("k", "1"));
}

#[test]
fn who_is_heard_by_fewer_than_must_hold_copies_takes_no_slot() {
    let mut mesh = Mesh::new();
    let [owner, follower, gateway] = mesh.roles();
    let slot = alice().slot(SLOTS);
    let claims = |mesh: &Mesh| {
        let ownership = mesh.cores[&follower].ownership();
        (ownership.promised(slot).owner == follower, ownership.owns(slot))
    };
    mesh.publish(gateway, "1");
    mesh.lost = |frame| matches!(frame, PeerFrame::Promise { .. });
    mesh.kill(owner);
    mesh.run(3_000);
    assert_eq!(claims(&mesh), (true, false));
    // Nor does it take the slot while that belongs to another node.
    mesh.show(&[follower], &[gateway], &[]);
    mesh.lost = |_| false;
    mesh.run(3_000);
    assert_eq!(claims(&mesh), (true, false));
    mesh.see(&[follower, gateway]);
    mesh.run(1_500);
    assert_eq!(claims(&mesh), (true, true));
    assert_eq!(mesh.history(gateway), Ok(1));
}

#[test]
fn whom_only_others_told_of_is_waited_for_no_longer_than_who_vanished() {
    let mut mesh = Mesh::new();
    let [dead, one, other] = mesh.roles();
    let late = Incarnation(4);
    mesh.cores.remove(&dead);
    mesh.cores.insert(late, Core::new(late, SETTINGS, 4));
    let nodes = [one, other, late];
    let channel = channel_of(late, &nodes);
    // The others haven't noticed the death when the newcomer claims.
    mesh.show(&[late], &nodes, &[]);
    mesh.run(60);
    let asked = mesh.now;
    mesh.show(&[one, other], &nodes, &[]);
    let shows_at = |mesh: &mut Mesh, ms: u64| {
        mesh.run(asked + ms - 100 - mesh.now);
        shows(mesh, late, &channel)
    };
    assert!(!shows_at(&mut mesh, 1_500), "it may have what was acknowledged");
    assert!(!shows_at(&mut mesh, 4_900));
    assert!(shows_at(&mut mesh, 5_200));
}

#[test]
fn a_newcomer_is_told_who_vanished_before_it_came() {
    let mut mesh = Mesh::new();
    let [dead, dead_too, one] = mesh.roles();
    let late = Incarnation(4);
    [dead, dead_too].iter().for_each(|node| drop(mesh.cores.remove(node)));
    mesh.cores.insert(late, Core::new(late, SETTINGS, 4));
    let channel = channel_of(late, &[one, late]);
    let gone = mesh.now;
    mesh.see(&[one, late]);
    for (ms, shown) in [(1_500, false), (4_900, false), (5_200, true)] {
        mesh.run(gone + ms - 100 - mesh.now);
        assert_eq!(shows(&mut mesh, late, &channel), shown, "after {ms} ms");
    }
}

/// A channel that belongs to `owner` among these nodes.
fn channel_of(owner: Incarnation, nodes: &[Incarnation]) -> Channel {
    let placement = Placement::compute(&view(nodes), SLOTS);
    let mut channels = (0..100).map(|n| Channel::parse(&format!("c{n}")).expect("a name"));
    let of_it = |channel: &Channel| placement.home(channel.slot(SLOTS)) == Some(owner);
    channels.find(of_it).expect("one of its own")
}

/// Whether a node can read the history of a channel.
fn shows(mesh: &mut Mesh, node: Incarnation, channel: &Channel) -> bool {
    let history = History { limit: 10, since: None, reverse: false, bytes: u32::MAX };
    matches!(mesh.ask_of(node, channel.clone(), Ask::Read(Query::History(history))), Reply::Read(_))
}

#[test]
fn a_record_of_which_nothing_is_left_is_forgotten_by_all_who_hold_it() {
    let mut mesh = Mesh::new();
    let nodes = mesh.roles();
    mesh.set(nodes[0], "k", "1");
    mesh.ask(nodes[2], Ask::Operation(Body::User(UserChange::Delete { key: "k".into() })));
    let slot = alice().slot(SLOTS);
    let held = |mesh: &Mesh| {
        let holdings = mesh.cores.values().filter_map(|core| core.ownership().holding(slot));
        holdings.filter(|holding| holding.user(&alice()).is_some()).count()
    };
    assert_eq!(held(&mesh), 2);
    mesh.now += 239_000;
    mesh.run(200);
    assert_eq!(held(&mesh), 2);
    mesh.now += 1_000;
    mesh.run(200);
    assert_eq!(held(&mesh), 0);
}

#[test]
fn a_copy_that_the_ring_left_behind_goes_once_its_owner_has_it() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    mesh.set(owner, "k", "1");
    let slot = alice().slot(SLOTS);
    let holds = |mesh: &Mesh, node: Incarnation| {
        let holding = mesh.cores[&node].ownership().holding(slot);
        holding.is_some_and(|holding| holding.user(&alice()).is_some())
    };
    // Without the follower the third holds the second copy.
    mesh.see(&[owner, third]);
    mesh.run(500);
    mesh.lost = |frame| matches!(frame, PeerFrame::Kept { .. });
    mesh.see(&[owner, follower, third]);
    mesh.run(500);
    assert!([owner, follower, third].into_iter().all(|node| holds(&mesh, node)));
    mesh.now += 121_000;
    mesh.run(6_000);
    assert!(holds(&mesh, third), "nobody has said that it isn't the only one");
    mesh.lost = |_| false;
    mesh.run(6_000);
    let left = [owner, follower, third].map(|node| holds(&mesh, node));
    assert_eq!(left, [true, true, false]);
}

#[test]
fn what_a_node_holds_of_others_is_counted_until_its_owner_says_that_it_has_it() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let astray = |mesh: &Mesh| {
        [owner, follower, third].map(|node| mesh.cores[&node].ownership().copy_report().astray)
    };
    mesh.set(owner, "k", "1");
    mesh.run(100);
    assert_eq!(astray(&mesh), [0, 0, 0], "what comes from the owner it has");
    // The others take the owner for dead. The follower then owns what only it and the third hold.
    mesh.see(&[follower, third]);
    mesh.run(3_000);
    mesh.set(follower, "k", "2");
    mesh.lost = |frame| matches!(frame, PeerFrame::Kept { .. });
    mesh.see(&[owner, follower, third]);
    mesh.run(6_000);
    assert!(mesh.cores[&owner].ownership().owns(alice().slot(SLOTS)));
    let told = astray(&mesh);
    assert!(told[1] > 0 && told[2] > 0, "nobody has said that it has it: {told:?}");
    mesh.lost = |_| false;
    mesh.run(2_500);
    assert_eq!(astray(&mesh), [0, 0, 0]);
    assert_eq!(mesh.get(third), one("k", "2"));
}

#[test]
fn a_copy_promised_to_somebody_who_never_won_comes_home_all_the_same() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let slot = alice().slot(SLOTS);
    mesh.set(owner, "k", "1");
    // The third has a copy for which it isn't needed any more.
    mesh.see(&[owner, third]);
    mesh.run(500);
    mesh.see(&[owner, follower, third]);
    mesh.run(6_000);
    let astray = |mesh: &Mesh| mesh.cores[&third].ownership().copy_report().astray;
    assert_eq!(astray(&mesh), 0);
    let (dead, term) = (Incarnation(99), 50);
    let slots = vec![RangeTerm { slots: SlotRange { first: slot, last: slot }, term }];
    let prepare = PeerFrame::Prepare { claim: 1, attempt: 1, slots, live: None };
    mesh.lost = |frame| matches!(frame, PeerFrame::Fenced { .. });
    mesh.tell(third, Event::Frames { from: dead, frames: vec![prepare] });
    mesh.run(100);
    mesh.lost = |_| false;
    assert_eq!(astray(&mesh), 1, "its owner's word is over");
    mesh.run(6_000);
    assert_eq!(astray(&mesh), 0);
    let owner = mesh.cores[&owner].ownership();
    assert!(owner.owns(slot) && owner.promised(slot).term > term, "the owner has claimed again");
}

#[test]
fn what_its_owner_has_appended_anew_and_dropped_since_a_follower_drops_too() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let slot = alice().slot(SLOTS);
    // The follower begins a line that nobody else has.
    let out = mesh.cores.remove(&owner).expect("a node");
    mesh.see(&[follower, third]);
    mesh.run(500);
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. });
    for _ in 0..5 {
        let message = Arc::new(Message::default());
        mesh.begin(follower, alice(), Ask::Operation(Body::Publish { message, key: None }));
    }
    mesh.lost = |_| false;
    // The owner begins another line with a later epoch. Later, the publications of the first line are added
    // to it.
    mesh.cores.insert(owner, out);
    let out = mesh.cores.remove(&follower).expect("a node");
    mesh.see(&[owner, third]);
    let message = Arc::new(Message::default());
    let first = mesh.begin(owner, alice(), Ask::Operation(Body::Publish { message, key: None }));
    mesh.run(2_000);
    assert!(matches!(mesh.replies.remove(&first), Some(Reply::Published { .. })));
    mesh.cores.insert(follower, out);
    mesh.lost = |frame| matches!(frame, PeerFrame::Follow { .. });
    mesh.see(&[owner, follower, third]);
    mesh.run(2_000);
    assert_eq!(mesh.history(owner), Ok(6));
    (0..OPTIONS.history_size).for_each(|_| mesh.publish(owner, "later"));
    let holding = |mesh: &Mesh, node| {
        mesh.cores[&node].ownership().holding(slot).expect("something is held").clone()
    };
    assert_eq!(holding(&mesh, follower).stream(&alice()).map(|stream| stream.len()), Some(5));
    mesh.lost = |_| false;
    mesh.run(5_000);
    let (ours, theirs) = (holding(&mesh, owner), holding(&mesh, follower));
    assert_eq!(theirs.tops(), ours.tops());
    assert_eq!((ours.loose(), theirs.loose()), (0, 0));
}

#[test]
fn what_its_owner_has_logged_under_an_old_name_a_follower_keeps_until_it_has_its_place() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let slot = alice().slot(SLOTS);
    let core = mesh.cores.get_mut(&follower).expect("a node");
    let term = core.ownership().promised(slot).term;
    let mut tell = |frame| {
        let mut actions = Vec::new();
        core.handle(Event::Frames { from: owner, frames: vec![frame] }, Millis(600), &mut actions);
        let pulls = actions.into_iter().find_map(|action| match action {
            Action::Send(Sending { frame: PeerFrame::Pull { pull, .. }, .. }) => Some(pull),
            _ => None,
        });
        (pulls, core.ownership().holding(slot).map(|holding| holding.publications().count()))
    };
    // The publication has another owner's epoch, and lies behind all that the copy below has.
    let epoch = StreamEpoch { epoch: Epoch { term: term - 1, owner: third }, index: 1 };
    let publication = Publication { epoch, offset: 3, message: Arc::default() };
    let operation = OperationId { gateway: third, number: 3 };
    let entry = EntryCopy { publication, operation, ttl_ms: 60_000 };
    let (channel, options) = (alice(), OPTIONS);
    let change = Change::Publish { channel, options, follows: None, entry, key: None, event: None };
    let changes = vec![Arc::new(change)];
    let tail = SlotTail { slot, term, from: 0, after: 0, changes, committed: 0, enough: false };
    assert_eq!(tell(PeerFrame::Replicate { tails: vec![tail] }), (None, Some(1)));
    let followed =
        FollowedSlot { slot, term, number: 1, digest: 1, committed: false, urgent: false };
    let (Some(pull), Some(1)) = tell(PeerFrame::Follow { slots: vec![followed] }) else {
        panic!("no copy is asked for")
    };
    let copies = Holding::default().copies(slot, &[], Millis(600));
    let copy = PeerFrame::Pulled { claim: 0, pull, number: 1, copies, last: true };
    assert_eq!(tell(copy), (None, Some(1)), "it was acknowledged as held");
    let kept = PeerFrame::Kept { slots: vec![KeptSlot { slot, digest: 0, whole: true }] };
    assert_eq!(tell(kept), (None, Some(1)));
}

#[test]
fn a_slot_goes_to_a_node_that_joins_once_and_parks_nothing_though_others_see_it_later() {
    let mut mesh = Mesh::new();
    let (old, slot) = (mesh.roles(), alice().slot(SLOTS));
    let with = |node| [&old[..], &[node]].concat();
    let takes = |node: &Incarnation| {
        let placement = Placement::compute(&view(&with(*node)), SLOTS);
        placement.home(slot) == Some(*node)
    };
    let joins = (4..).map(Incarnation).find(takes).expect("a node that alice will belong to");
    mesh.set(old[0], "k", "1");
    mesh.cores.insert(joins, Core::new(joins, SETTINGS, 4));
    mesh.show(&with(joins), &old, &[joins]);
    // After this time nobody backs off any more because it won a moment ago.
    mesh.run(11_000);
    let won = |mesh: &Mesh| {
        old.map(|node| mesh.cores.get(&node).map(|core| core.ownership().counts().won))
    };
    let before = won(&mesh);
    mesh.show(&[joins], &with(joins), &[]);
    let mut value = 1;
    for gateway in [old, old].concat() {
        value += 1;
        let set = UserChange::Set { key: "k".into(), value: Bytes::from(value.to_string()) };
        let number = mesh.begin(gateway, alice(), Ask::Operation(Body::User(set)));
        assert_eq!(mesh.replies.remove(&number), Some(Reply::Changed { copies: 2 }), "at once");
        mesh.run(20);
    }
    mesh.show(&old, &with(joins), &[]);
    mesh.run(1_000);
    assert_eq!(won(&mesh), before, "nobody took a slot back");
    assert!(mesh.cores[&joins].ownership().owns(slot));
    assert_eq!(mesh.get(old[1]), one("k", &value.to_string()));
}

#[test]
fn an_owner_that_was_held_up_takes_nothing_before_it_asks() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let held_up = mesh.cores.remove(&owner).expect("an owner");
    mesh.see(&[follower, third]);
    mesh.run(500);
    assert_eq!(mesh.set(third, "k", "1"), Reply::Changed { copies: 2 });
    // The old owner goes on. An operation that has waited for it comes before any news of what it has missed.
    mesh.cores.insert(owner, held_up);
    mesh.lost = |frame| !matches!(frame, PeerFrame::Operation(_));
    let (key, value) = ("k".into(), Bytes::from_static(b"2"));
    let number =
        mesh.begin(owner, alice(), Ask::Operation(Body::User(UserChange::Set { key, value })));
    let held = mesh.cores[&owner].ownership().holding(alice().slot(SLOTS));
    let record = held.and_then(|held| held.user(&alice()));
    assert_eq!(record.map_or(0, |record| record.attributes(None).len()), 0);
    mesh.lost = |_| false;
    mesh.run(200);
    assert_eq!(mesh.replies.get(&number), Some(&Reply::Changed { copies: 2 }));
    assert_eq!(mesh.get(third), one("k", "2"));
}

#[test]
fn a_change_that_its_owner_may_have_lost_to_its_successor_is_not_called_made() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    // The owner is cut off, and doesn't know that the others take it for dead.
    let mut old = mesh.cores.remove(&owner).expect("an owner");
    mesh.see(&[follower, third]);
    for _ in 0..25 {
        mesh.run(20);
        old.handle(Event::Tick, Millis(mesh.now), &mut Vec::new());
    }
    assert_eq!(mesh.set(third, "k", "1"), Reply::Changed { copies: 2 });
    // The old owner changes the same field, which nobody else hears of. Then it is back.
    mesh.cores.insert(owner, old);
    mesh.lost = |frame| !matches!(frame, PeerFrame::Operation(_));
    let (key, value) = ("k".into(), Bytes::from_static(b"2"));
    let number =
        mesh.begin(owner, alice(), Ask::Operation(Body::User(UserChange::Set { key, value })));
    mesh.lost = |frame| matches!(frame, PeerFrame::Operation(_));
    mesh.see(&[owner, follower, third]);
    mesh.run(1_000);
    assert!(mesh.cores[&owner].ownership().owns(alice().slot(SLOTS)));
    mesh.lost = |_| false;
    mesh.run(2_000);
    assert_eq!(mesh.replies.get(&number), Some(&Reply::Failed(ErrorCode::Internal)));
    for node in [owner, follower, third] {
        assert_eq!(mesh.get(node), one("k", "1"));
    }
}

#[test]
fn what_a_new_owner_appends_anew_keeps_its_idempotency_key() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    let keyed = |mesh: &mut Mesh, node| {
        let message = Arc::new(Message { data: "1".into(), ..Message::default() });
        mesh.begin(node, alice(), Ask::Operation(Body::Publish { message, key: Some("k".into()) }))
    };
    // Only the owner has the publication when the others go on without it.
    mesh.lost = |frame| matches!(frame, PeerFrame::Replicate { .. });
    keyed(&mut mesh, owner);
    let old = mesh.cores.remove(&owner).expect("an owner");
    mesh.lost = |_| false;
    mesh.see(&[follower, third]);
    mesh.run(500);
    mesh.publish(third, "2");
    mesh.cores.insert(owner, old);
    // The gateway can't publish it again, and nobody gets a whole copy from the old owner.
    mesh.lost =
        |frame| matches!(frame, PeerFrame::Operation(_) | PeerFrame::Pulled { claim: 0, .. });
    mesh.see(&[owner, follower, third]);
    mesh.run(1_000);
    assert_eq!(mesh.cores[&owner].ownership().counts().adopted, 1, "it had lost its place");
    mesh.kill(owner);
    mesh.lost = |_| false;
    keyed(&mut mesh, third);
    mesh.run(1_000);
    assert_eq!(mesh.history(third), Ok(2));
}

#[test]
fn a_deaf_owner_shows_nothing_as_current_once_another_may_have_gone_on() {
    for copies in [1, 2] {
        let mut mesh = Mesh::with_copies(copies);
        let [owner, follower, third] = mesh.roles();
        mesh.publish(owner, "1");
        // The owner's ticks are on time, but it hears nothing, and the others go on without it.
        let mut deaf = mesh.cores.remove(&owner).expect("an owner");
        mesh.see(&[follower, third]);
        for _ in 0..30 {
            mesh.run(20);
            deaf.handle(Event::Tick, Millis(mesh.now), &mut Vec::new());
        }
        mesh.publish(third, "2");
        mesh.cores.insert(owner, deaf);
        mesh.lost = |frame| !matches!(frame, PeerFrame::Ask { .. } | PeerFrame::Answer { .. });
        let history = History { limit: 10, since: None, reverse: false, bytes: u32::MAX };
        let number = mesh.begin(owner, alice(), Ask::Read(Query::History(history)));
        for _ in 0..(OPERATION_MS / 20 + 2) {
            mesh.run(20);
        }
        let reply = mesh.replies.remove(&number);
        assert_eq!(reply, Some(Reply::Failed(ErrorCode::Internal)), "{copies} copies");
    }
}

#[test]
fn what_a_broken_link_lost_of_copies_is_asked_for_again_when_the_next_is_up() {
    let pulls: fn(&PeerFrame) -> bool = |frame| matches!(frame, PeerFrame::Pull { .. });
    let parts: fn(&PeerFrame) -> bool = |frame| matches!(frame, PeerFrame::Pulled { .. });
    // Perhaps only the holder sees that the link is new.
    for (lost, both) in [(pulls, true), (parts, true), (parts, false)] {
        let mut mesh = Mesh::new();
        let [owner, follower, third] = mesh.roles();
        mesh.publish(owner, "1");
        mesh.cores.remove(&follower);
        mesh.lost = lost;
        mesh.see(&[owner, third]);
        mesh.run(500);
        let slot = alice().slot(SLOTS);
        let holds = |mesh: &Mesh| {
            let holding = mesh.cores[&third].ownership().holding(slot);
            holding.is_some_and(|holding| !holding.is_empty())
        };
        mesh.lost = |_| false;
        mesh.run(500);
        assert!(!holds(&mesh), "it waits for what is lost");
        mesh.tell(owner, link_up(third));
        if both {
            mesh.tell(third, link_up(owner));
        }
        mesh.run(100);
        assert!(holds(&mesh));
        assert_eq!(mesh.cores[&owner].ownership().copy_report().unrepaired, 0);
    }
}

#[test]
fn a_leaving_node_waits_for_members_that_vanished_a_moment_ago() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    mesh.publish(owner, "1");
    let others: Vec<_> =
        [follower, third].map(|node| (node, mesh.cores.remove(&node))).into_iter().collect();
    mesh.see(&[owner]);
    mesh.tell(owner, Event::Leave);
    mesh.run(5_000);
    assert_eq!(mesh.drained, [], "they may be back");
    mesh.cores.extend(others.into_iter().filter_map(|(node, core)| Some((node, core?))));
    mesh.show(&[owner, follower, third], &[follower, third], &[]);
    mesh.run(2_000);
    assert_eq!(mesh.drained, [owner]);
    assert_eq!(mesh.history(third), Ok(1), "they have what it had");
}

#[test]
fn a_leaving_node_waits_for_nobody_for_ever() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    mesh.cores.retain(|node, _| *node == owner);
    mesh.see(&[owner]);
    mesh.tell(owner, Event::Leave);
    mesh.run(11_000);
    assert_eq!(mesh.drained, [owner], "{follower:?} and {third:?} are gone");
}

#[test]
fn an_owner_asks_for_no_lease_of_a_slot_that_it_loses_in_the_same_moment() {
    for loses in [false, true] {
        let mut mesh = Mesh::new();
        let [owner, _, claimant] = mesh.roles();
        let slot = alice().slot(SLOTS);
        let term = mesh.cores[&owner].ownership().promised(slot).term + 1;
        let (number, epoch, channel, query) = (1, Epoch::NONE, alice(), Query::PresenceStats);
        let read = PeerFrame::Ask { number, slot, epoch, channel, options: OPTIONS, query };
        let slots = vec![RangeTerm { slots: SlotRange { first: slot, last: slot }, term }];
        let prepare = PeerFrame::Prepare { claim: 1, attempt: 0, slots, live: None };
        let frames = [read].into_iter().chain(loses.then_some(prepare)).collect();
        let mut actions = Vec::new();
        let core = mesh.cores.get_mut(&owner).expect("a node");
        core.handle(Event::Frames { from: claimant, frames }, Millis(mesh.now), &mut actions);
        let asks = |action: &Action| {
            matches!(action, Action::Send(Sending { frame: PeerFrame::Confirm { .. }, .. }))
        };
        // The question would name the claimant's term as one of the former owner.
        assert_eq!(actions.iter().any(asks), !loses);
    }
}
