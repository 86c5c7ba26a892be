//! Tests which calls become requests, and which errors failed requests return.
use futures_util::FutureExt as _;

use super::*;
use crate::mailbox::ShardSender;
use orbweb_delivery::state_machine::{Settings, StateMachine};
use orbweb_members::placement::Placement;
use orbweb_members::state::ClusterState;
use orbweb_members::view::{Member, View};
use orbweb_protocol::ids::{Incarnation, NodeId};
use orbweb_protocol::link::{PROTOCOL_MAX, PROTOCOL_MIN};
use orbweb_protocol::status::Serving;
use orbweb_protocol::time::OWNER_TIMEOUT_MS;
use orbweb_protocol::value::{ClusterLayout, KeySpace, StoredValue, Ttl, ValueEdit};
use orbweb_slots::sessions::SessionSettings;

const SLOTS: u16 = 4;
const NOW: Millis = Millis(1_000);

/// The state machine of a node that owns all slots.
fn sole_owner() -> SharedStateMachine {
    let id = NodeId { name: "a".parse().expect("a valid name"), incarnation: Incarnation(1) };
    let settings = Settings { slots: SLOTS, copies: 1, sessions: SessionSettings::default() };
    let (mut machine, live) =
        (StateMachine::new(id.incarnation, settings, 1), [id.incarnation].into());
    let names = [(id.incarnation, id.name.clone())].into();
    let view = View::new([Member { id, weight: 1 }]);
    let placement = Arc::new(Placement::compute(&view, SLOTS));
    let (planned, serving) = (placement.clone(), Serving::Full);
    let cluster_state = ClusterState {
        view,
        placement,
        planned,
        live,
        names,
        copies: 1,
        serving,
        has_quorum: true,
        protocol_version: PROTOCOL_MAX,
        ..ClusterState::default()
    };
    machine.handle(Event::ClusterState(cluster_state.into()), Millis(0), &mut Vec::new());
    machine.handle(Event::Tick, NOW, &mut Vec::new());
    // Slots get their replica sets with the first request for values.
    let (id, channel) = (RequestId { shard: ShardId(0), number: 1 }, Channel::anonymous());
    let kind = RequestKind::Read(Query::Values(ValueQuery::Read(deletion().key)));
    let request = Request { id, channel, options: ChannelOptions::default(), kind };
    machine.handle(Event::Request(request), NOW, &mut Vec::new());
    machine.handle(Event::Tick, NOW, &mut Vec::new());
    SharedStateMachine::new(machine)
}

#[test]
fn a_read_needs_a_request_only_while_the_state_machine_is_locked_or_after_a_pending_read() {
    let (machine, (sender, _mailbox)) = (sole_owner(), EngineSender::channel());
    let local = LocalReader { state_machine: machine.clone(), clock: || NOW };
    let store = Store::new(
        sender.clone(),
        Some(local),
        Arc::default(),
        ShardId(0),
        SLOTS,
        Layout::default(),
    );
    let key = ValueKey::new(KeySpace::Database(0), b"key").expect("a valid key");
    let other_reader = machine.read();
    let first = store.read(key.clone());
    let _second = store.read_after(Some(&first), key.clone(), true);
    assert_eq!(sender.queued(), 0);
    drop(other_reader);
    let guard = machine.write();
    let third = store.read(key.clone());
    drop(guard);
    assert_eq!(sender.queued(), 1);
    let _fourth = store.read_after(Some(&third), key, true);
    assert_eq!(sender.queued(), 2);
}

fn deletion() -> ValueStep {
    ValueStep::new(
        ValueKey::new(KeySpace::Database(0), b"key").expect("a valid key"),
        ValueEdit::Delete,
    )
}

#[tokio::test]
async fn a_joining_node_sends_nothing_while_a_member_is_too_old() {
    let (sender, _mailbox) = EngineSender::channel();
    let conditions = Arc::<ClusterConditions>::default();
    let store =
        Store::new(sender.clone(), None, conditions.clone(), ShardId(0), SLOTS, Layout::default());
    let observe = |protocol_version| {
        let state = ClusterState { protocol_version, ..ClusterState::default() };
        conditions.observe(Incarnation(1), &state, NOW);
    };

    observe(PROTOCOL_MIN - 1);
    let refused = store.run_step(deletion());
    assert_eq!(sender.queued(), 0);
    assert_eq!(refused.await.err(), Some(StoreError::NotServing));

    observe(PROTOCOL_MIN);
    let _pending = store.run_step(deletion());
    assert_eq!(sender.queued(), 1);
}

#[tokio::test]
async fn only_a_write_can_have_an_unknown_outcome() {
    let ((sender, _mailbox), (replies, mailbox)) =
        (EngineSender::channel(), ShardSender::channel());
    let store = Store::new(sender, None, Arc::default(), ShardId(0), SLOTS, Layout::default());
    let (read, write) = (store.read(deletion().key), store.run_step(deletion()));
    let refused = store.run_step(deletion());
    for (number, code) in
        (1..).zip([ErrorCode::Internal, ErrorCode::Internal, ErrorCode::NoReplica])
    {
        replies.push(ShardMessage::Reply { number, reply: Reply::Failed(code) });
    }
    drop(replies);
    store.read_replies(mailbox).await;
    assert_eq!(read.await.err(), Some(StoreError::ReadTimeout));
    assert_eq!(write.await.err(), Some(StoreError::OutcomeUnknown));
    assert_eq!(refused.await.err(), Some(StoreError::NoReplica));
}

#[test]
fn a_member_fails_fast_after_a_prolonged_outage() {
    let ((sender, _mailbox), conditions) =
        (EngineSender::channel(), Arc::<ClusterConditions>::default());
    let store = Store::new(sender, None, conditions.clone(), ShardId(0), SLOTS, Layout::default());
    let serving = ClusterState::clone(sole_owner().read().ownership().cluster_state());
    let not_serving = ClusterState { serving: Serving::No, ..serving.clone() };
    let error = |me, cluster_state: &ClusterState, ms| {
        conditions.observe(Incarnation(me), cluster_state, Millis(ms));
        store.run_step(deletion()).now_or_never().and_then(Result::err)
    };
    assert_eq!(error(1, &not_serving, 0), None);
    assert_eq!(error(1, &not_serving, OWNER_TIMEOUT_MS - 1), None);
    assert_eq!(error(1, &not_serving, OWNER_TIMEOUT_MS), Some(StoreError::NotServing));
    assert_eq!(error(1, &serving, 10_000), None);
    assert_eq!(error(1, &not_serving, 10_100), None, "the conditions timer restarts");
    assert_eq!(
        error(2, &not_serving, 60_000),
        None,
        "a node outside the view is joining or draining"
    );
}

/// The node has missed a whole conversion, so no move of a key waits for the old slot.
#[tokio::test(start_paused = true)]
async fn pipelined_writes_keep_their_order_however_late_a_refusal_arrives() {
    let old = ClusterLayout::new(Layout::default());
    let new = old.converting_to(old.current.all_sharded()).converted();
    let fence =
        ValueState { value: Some(StoredValue::string(new.encode(), None)), ..Default::default() };
    let key = old.current.key(0, b"counter").expect("a valid key");
    for delay in 0..5 {
        let ((sender, mut requests), (replies, mailbox)) =
            (EngineSender::channel(), ShardSender::channel());
        let store = Store::new(sender, None, Arc::default(), ShardId(0), SLOTS, Layout::default());
        store.inner.conditions.adopt_layout(old.clone());
        let add =
            |amount| drop(store.run_step(ValueStep::new(key.clone(), ValueEdit::Add(amount))));
        let reply = |number, reply| replies.push(ShardMessage::Reply { number, reply });
        let mut task = Box::pin(store.clone().read_replies(mailbox));
        let mut run = || assert!(task.as_mut().now_or_never().is_none());
        add(1);
        add(2);
        reply(1, Reply::Values(ValueReply::Misplaced));
        run();
        add(3);
        let mut executed = Vec::new();
        for round_trip in 0..10 {
            if round_trip == delay {
                reply(2, Reply::Values(ValueReply::Misplaced));
            }
            while let Ok(Event::Request(Request { id, kind, .. })) = requests.try_recv() {
                let RequestKind::Operation(OperationBody::Values(operation)) = kind else {
                    reply(id.number, Reply::Value(ValueResponse::State(fence.clone())));
                    continue;
                };
                if let ValueRequest::Run(transaction) = &*operation.request
                    && transaction.keys().all(|key| new.current.has_placed(key))
                {
                    executed.extend(transaction.steps.iter().map(|step| step.edit.clone()));
                    reply(id.number, Reply::Values(ValueReply::Executed(SmallVec::new())));
                }
            }
            run();
        }
        assert_eq!(executed, [1, 2, 3].map(ValueEdit::Add), "delayed by {delay} round trips");
    }
}

#[tokio::test(start_paused = true)]
async fn the_owner_of_the_first_slot_finds_a_conversion_that_no_node_has_gossiped() {
    let (machine, (sender, _mailbox)) = (sole_owner(), EngineSender::channel());
    let local = LocalReader { state_machine: machine.clone(), clock: || NOW };
    let conditions = Arc::<ClusterConditions>::default();
    let store =
        Store::new(sender, Some(local), conditions.clone(), ShardId(0), SLOTS, Layout::default());
    let whole = ClusterLayout::new(Layout::default());
    let converting = whole.converting_to(Layout::new(&["3".into()], &[]).expect("a database"));
    conditions.adopt_layout(whole);

    let edit = ValueEdit::Set(converting.encode(), Ttl::Infinite);
    let write = ValueRequest::Run(ValueStep::new(store.fence_key(Slot(0)), edit).into());
    let request = Request {
        id: RequestId { shard: ShardId(0), number: 2 },
        channel: Channel::anonymous(),
        options: ChannelOptions::default(),
        kind: RequestKind::Operation(OperationBody::Values(write.into())),
    };
    machine.write().handle(Event::Request(request), NOW, &mut Vec::new());

    let _endless = tokio::time::timeout(Duration::from_secs(11), store.run_conversions()).await;
    assert_eq!(store.known_layout().as_deref(), Some(&converting));
}
