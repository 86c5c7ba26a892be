//! Which calls become requests, and the errors of those that fail.
use futures_util::FutureExt as _;

use super::*;
use crate::delivery::core::{Core, Settings};
use crate::mailbox::ShardSender;
use crate::ownership::attendance::Sessions;
use crate::ownership::outlook::Outlook;
use crate::ownership::placement::Placement;
use crate::ownership::serving::Serving;
use crate::ownership::view::{Member, View};
use crate::protocol::ids::{Incarnation, NodeId};
use crate::protocol::time::GIVEN_UP_MS;
use crate::protocol::value::{KeySpace, ValueEdit};

const SLOTS: u16 = 4;
const NOW: Millis = Millis(1_000);

/// The cores of a node that owns all slots.
fn owner() -> SharedCore {
    let id = NodeId { name: "a".parse().expect("a name"), incarnation: Incarnation(1) };
    let settings = Settings { slots: SLOTS, copies: 1, sessions: Sessions::default() };
    let (mut core, live) = (Core::new(id.incarnation, settings, 1), [id.incarnation].into());
    let names = [(id.incarnation, id.name.clone())].into();
    let view = View::new([Member { id, weight: 1 }]);
    let placement = Arc::new(Placement::compute(&view, SLOTS));
    let (planned, serving) = (placement.clone(), Serving::Full);
    let outlook =
        Outlook { view, placement, planned, live, names, copies: 1, serving, ..Outlook::default() };
    core.handle(Event::Outlook(outlook.into()), Millis(0), &mut Vec::new());
    core.handle(Event::Tick, NOW, &mut Vec::new());
    // Slots get their replica sets with the first request about values.
    let (id, channel) = (RequestId { shard: ShardId(0), number: 1 }, Channel::of_anonymous());
    let ask = Ask::Read(Query::Values(ValueQuery::Read(deletion().key)));
    let request = Request { id, channel, options: ChannelOptions::default(), ask };
    core.handle(Event::Request(request), NOW, &mut Vec::new());
    core.handle(Event::Tick, NOW, &mut Vec::new());
    SharedCore::new(core.into())
}

#[test]
fn a_read_needs_a_request_only_while_the_cores_are_busy_or_behind_another_request() {
    let (cores, (sender, _mailbox)) = (owner(), CoreSender::channel());
    let own = OwnValues { cores: cores.clone(), clock: || NOW };
    let store = Store::new(sender.clone(), Some(own), Arc::default(), ShardId(0), SLOTS);
    let key = ValueKey::new(KeySpace::Database(0), b"key").expect("a key");
    let first = store.read(key.clone());
    let _second = store.read_behind(Some(&first), key.clone());
    assert_eq!(sender.waiting(), 0);
    let busy = lock(&cores);
    let third = store.read(key.clone());
    drop(busy);
    assert_eq!(sender.waiting(), 1);
    let _fourth = store.read_behind(Some(&third), key);
    assert_eq!(sender.waiting(), 2);
}

fn deletion() -> ValueStep {
    ValueStep::new(ValueKey::new(KeySpace::Database(0), b"key").expect("a key"), ValueEdit::Delete)
}

#[tokio::test]
async fn only_a_change_can_have_an_unknown_outcome() {
    let ((sender, _mailbox), (replies, mailbox)) = (CoreSender::channel(), ShardSender::channel());
    let store = Store::new(sender, None, Arc::default(), ShardId(0), SLOTS);
    let (read, change) = (store.read(deletion().key), store.step(deletion()));
    let refused = store.step(deletion());
    for (number, code) in
        (1..).zip([ErrorCode::Internal, ErrorCode::Internal, ErrorCode::NoReplica])
    {
        replies.push(ShardMessage::Reply { number, reply: Reply::Failed(code) });
    }
    drop(replies);
    store.read_replies(mailbox).await;
    assert_eq!(read.await.err(), Some(StoreError::ReadTimeout));
    assert_eq!(change.await.err(), Some(StoreError::Unknown));
    assert_eq!(refused.await.err(), Some(StoreError::NoReplica));
}

#[test]
fn a_member_that_has_not_served_for_long_refuses_at_once() {
    let ((sender, _mailbox), outage) = (CoreSender::channel(), Arc::<Outage>::default());
    let store = Store::new(sender, None, outage.clone(), ShardId(0), SLOTS);
    let serves = Outlook::clone(lock(&owner()).ownership().outlook());
    let refuses = Outlook { serving: Serving::No, ..serves.clone() };
    let error = |me, outlook: &Outlook, ms| {
        outage.observe(Incarnation(me), outlook, Millis(ms));
        store.step(deletion()).now_or_never().and_then(Result::err)
    };
    assert_eq!(error(1, &refuses, 0), None);
    assert_eq!(error(1, &refuses, GIVEN_UP_MS - 1), None);
    assert_eq!(error(1, &refuses, GIVEN_UP_MS), Some(StoreError::NotServing));
    assert_eq!(error(1, &serves, 10_000), None);
    assert_eq!(error(1, &refuses, 10_100), None, "the time begins anew");
    assert_eq!(error(2, &refuses, 60_000), None, "a node outside the view joins or drains");
}
