//! The cost of values: memory after they expire, eviction in a full node, and bytes on the links.
use bytes::Bytes;

use super::*;
use orbweb_protocol::collection::{CollectionOp, End, ListOp};
use orbweb_protocol::value::{
    CacheRule, KeySpace, Patch, StepStatus, StoredValue, Transaction, Ttl, ValueEdit, ValueGuard,
    ValueQuery, ValueReply, ValueRequest, ValueResponse, ValueStep,
};

const SPACE: KeySpace = KeySpace::Database(0);
/// Long enough for every slot to be scanned after its tombstones have become purgeable.
const PURGE_MS: u64 = 8_000;

fn key(name: impl ToString) -> ValueKey {
    ValueKey::new(SPACE, name.to_string().as_bytes()).expect("a short key")
}

fn set(name: impl ToString, bytes: usize, ttl: Ttl) -> ValueStep {
    ValueStep::new(key(name), ValueEdit::Set(vec![b'1'; bytes].into(), ttl))
}

fn patch(offset: usize) -> ValueStep {
    ValueStep::new(key("a"), ValueEdit::Patch(Patch { offset, bytes: "p".into() }))
}

fn request(guards: Vec<ValueGuard>, steps: impl IntoIterator<Item = ValueStep>) -> RequestKind {
    let transaction = Transaction { guards, steps: steps.into_iter().collect() };
    RequestKind::Operation(OperationBody::Values(ValueRequest::Run(transaction).into()))
}

impl Mesh {
    fn any_node(&self) -> Incarnation {
        *self.machines.keys().next().expect("a node")
    }

    fn owner_of(&self, key: &ValueKey) -> Incarnation {
        let mut machines = self.machines.iter();
        *machines.find(|(_, it)| it.ownership().owns(key.slot(SLOTS))).expect("an owner").0
    }

    /// Returns the status of the last step.
    fn run_steps(
        &mut self,
        steps: impl IntoIterator<Item = ValueStep>,
    ) -> Result<StepStatus, ErrorCode> {
        match self.request(self.any_node(), request(vec![], steps)) {
            Reply::Values(ValueReply::Executed(outcomes)) => {
                Ok(outcomes.last().expect("a step").status)
            }
            Reply::Failed(code) => Err(code),
            other => panic!("{other:?}"),
        }
    }

    fn query_key(&mut self, query: ValueQuery) -> ValueState {
        match self.request(self.any_node(), RequestKind::Read(Query::Values(query))) {
            Reply::Value(ValueResponse::State(state)) => state,
            other => panic!("{other:?}"),
        }
    }

    fn has_key(&mut self, name: impl ToString) -> bool {
        self.query_key(ValueQuery::Read(key(name))).value.is_some()
    }

    /// The values and tombstones of all replicas.
    fn entry_count(&self) -> usize {
        let slots = |it: &'_ StateMachine| -> usize {
            let all = (0..SLOTS).filter_map(|slot| it.ownership().slot_data(Slot(slot)));
            all.map(|data| data.values.snapshot_entries(Millis(self.now)).count()).sum()
        };
        self.machines.values().map(slots).sum()
    }

    fn limit_values(&mut self, bytes: u64, cache_prefix: Option<&'static str>) {
        let caches = cache_prefix.map(|prefix| CacheRule { database: 0, prefix: prefix.into() });
        let settings = ValueSettings {
            large_slot_bytes: None,
            replica_wait_ms: 5_000,
            bytes_max: Some(bytes),
            caches: caches.into_iter().collect(),
            reports_expiry: false,
        };
        for it in self.machines.values_mut() {
            it.set_value_settings(settings.clone());
        }
        self.run(100);
    }
}

#[test]
fn expired_and_deleted_keys_leave_nothing_behind() {
    let mut mesh = Mesh::new();
    mesh.run_steps((0..50).map(|n| set(format!("{{a}}{n}"), 1, Ttl::Ms(300)))).expect("stored");
    assert!(mesh.entry_count() >= 100);
    mesh.run(1_500);
    assert_eq!(mesh.entry_count(), 0, "an expired key needs no tombstone");
    mesh.run_steps([set("b", 1, Ttl::Infinite)]).expect("stored");
    mesh.run_steps([ValueStep::new(key("b"), ValueEdit::Delete)]).expect("deleted");
    mesh.run(PURGE_MS);
    assert_eq!(mesh.entry_count(), 0);
}

#[test]
fn a_slot_is_visited_only_after_a_change_or_at_its_next_deadline() {
    let mut mesh = Mesh::new();
    let active_slots = |mesh: &Mesh| -> usize {
        mesh.machines.values().map(|it| it.ownership().active_slots(Millis(mesh.now))).sum()
    };
    let node = mesh.any_node();
    mesh.connect(node, 1);
    mesh.set_attribute(node, "name", "Alice");
    mesh.publish(node, "hello");
    for number in 0..100 {
        let ttl = if number == 0 { Ttl::Ms(45_000) } else { Ttl::Infinite };
        mesh.run_steps([set(number, 1, ttl)]).expect("stored");
    }
    mesh.start_request(node, alice(), request(vec![], [set(1, 2, Ttl::Infinite)]));
    assert_eq!(active_slots(&mesh), 2, "the owner and the follower");
    mesh.run(30_000);
    assert_eq!((active_slots(&mesh), mesh.entry_count()), (0, 200));
    mesh.run(15_000);
    assert_eq!((active_slots(&mesh), mesh.entry_count()), (0, 198));
}

#[test]
fn keys_that_expire_together_are_removed_in_steps() {
    let mut mesh = Mesh::new();
    mesh.run_steps((0..20_000).map(|n| set(format!("{{a}}{n}"), 1, Ttl::Ms(300)))).expect("stored");
    let (owner, mut expired) = (mesh.owner_of(&key("a")), vec![0]);
    for _ in 0..60 {
        mesh.run(20);
        expired.push(mesh.machines[&owner].ownership().counters().values_expired);
    }
    assert!(expired.windows(2).all(|pair| pair[1] - pair[0] < 10_000), "{expired:?}");
    assert_eq!((expired.last(), mesh.entry_count()), (Some(&20_000), 0));
}

#[test]
fn an_expired_key_is_not_read_as_absent_before_its_removal_is_committed() {
    let mut mesh = Mesh::new();
    mesh.run_steps([set("a", 1, Ttl::Ms(300))]).expect("stored");
    assert!(mesh.has_key("a"));
    let owner = mesh.owner_of(&key("a"));
    mesh.drop_if = |frame| matches!(frame, PeerFrame::Replicate { .. });
    mesh.run(100);
    mesh.start_request(
        owner,
        alice(),
        RequestKind::Read(Query::Values(ValueQuery::Read(key("a")))),
    );
    assert_eq!(mesh.machines[&owner].ownership().counters().queries_deferred, 1);
    assert_eq!(mesh.machines[&owner].try_read_value(&key("a"), Millis(mesh.now)), None);
}

#[test]
fn a_guard_on_an_absent_key_detects_a_change_but_ignores_a_purge() {
    let mut mesh = Mesh::new();
    let delete = |name| ValueStep::new(key(name), ValueEdit::Delete);
    let guard = |mesh: &mut Mesh| ValueGuard {
        key: key("{a}1"),
        version: mesh.query_key(ValueQuery::Metadata(key("{a}1"))).version,
    };
    let holds = |mesh: &mut Mesh, guard| {
        let reply =
            mesh.request(mesh.any_node(), request(vec![guard], [set("{a}3", 1, Ttl::Infinite)]));
        matches!(reply, Reply::Values(ValueReply::Executed(_)))
    };
    for name in ["{a}1", "{a}2"] {
        mesh.run_steps([set(name, 1, Ttl::Infinite), delete(name)]).expect("deleted");
    }
    let before_purge = guard(&mut mesh);
    mesh.run(PURGE_MS);
    assert!(holds(&mut mesh, before_purge));
    for steps in
        [vec![set("{a}1", 1, Ttl::Infinite), delete("{a}1")], vec![set("{a}1", 1, Ttl::Ms(9))]]
    {
        let before_write = guard(&mut mesh);
        mesh.run_steps(steps).expect("written");
        mesh.run(PURGE_MS);
        assert!(!holds(&mut mesh, before_write));
    }
}

#[test]
fn full_values_refuse_only_growth_and_leave_room_for_publications() {
    let mut mesh = Mesh::new();
    mesh.limit_values(100_000, None);
    mesh.run_steps([set("{a}big", 200_000, Ttl::Infinite), set("{a}n", 1, Ttl::Infinite)])
        .expect("stored");
    mesh.run(100);
    assert_eq!(mesh.run_steps([set("{a}new", 1, Ttl::Infinite)]), Err(ErrorCode::NoMemory));
    assert_eq!(mesh.run_steps([set("{a}big", 200_001, Ttl::Infinite)]), Err(ErrorCode::NoMemory));
    assert!(mesh.run_steps([set("{a}big", 200_000, Ttl::Ms(60_000))]).is_ok());
    let add = ValueStep::new(key("{a}n"), ValueEdit::Add(999));
    assert_eq!(mesh.run_steps([add]), Ok(StepStatus::Done(1_000)));
    mesh.run_steps([set(format!("{{{}}}", alice().as_str()), 200_000, Ttl::Infinite)]).ok();
    mesh.run(100);
    mesh.publish(mesh.any_node(), "1");
    assert_eq!(mesh.history_len(mesh.any_node()), Ok(1));
}

#[test]
fn only_cached_keys_are_evicted_and_the_least_recently_used_first() {
    for tag in ["", "{one slot}"] {
        let mut mesh = Mesh::new();
        mesh.limit_values(1 << 20, Some("page:"));
        let (session, hot) = (format!("session{tag}"), format!("page:{tag}hot"));
        for name in [&session, &hot] {
            mesh.run_steps([set(name, 2_000, Ttl::Infinite)]).expect("stored");
        }
        for round in 0..50 {
            for n in round * 20..(round + 1) * 20 {
                let write = request(vec![], [set(format!("page:{tag}{n}"), 4_000, Ttl::Infinite)]);
                mesh.start_request(mesh.any_node(), alice(), write);
            }
            assert!(mesh.has_key(&hot), "after round {round}");
        }
        assert_eq!(
            mesh.replies.values().filter(|it| matches!(it, Reply::Values(_))).count(),
            1_000
        );
        assert!(mesh.has_key(&session) && mesh.has_key(format!("page:{tag}999")));
        assert!(!mesh.has_key(format!("page:{tag}0")));
        assert!(mesh.machines.values().all(|it| it.usage().breakdown.values < 1 << 20));
    }
}

#[test]
fn an_owner_evicts_for_a_follower_that_is_full() {
    let mut mesh = Mesh::new();
    mesh.limit_values(1 << 30, Some(""));
    mesh.run_steps([set("a", 1, Ttl::Infinite)]).expect("stored");
    mesh.run(200);
    assert!(mesh.has_key("a"));
    let owner = mesh.owner_of(&key("a"));
    let others = mesh.machines.keys().filter(|node| **node != owner);
    let full =
        others.map(|node| (*node, orbweb_protocol::headroom::Headroom::ValuesFull)).collect();
    mesh.inject(owner, Event::Headroom(full));
    assert_eq!(mesh.run_steps([set("{a}2", 1, Ttl::Infinite)]), Err(ErrorCode::NoMemory));
    mesh.run(200);
    assert!(!mesh.has_key("a"));
}

#[test]
fn small_requests_on_a_large_value_send_small_frames_and_survive_a_failover() {
    let mut mesh = Mesh::new();
    mesh.run_steps([set("a", 100_000, Ttl::Infinite)]).expect("stored");
    mesh.run(1_000);
    mesh.drop_if = |frame| {
        assert!(format!("{frame:?}").len() < 10_000, "a frame has the whole value");
        false
    };
    let step = |edit| ValueStep::new(key("a"), edit);
    let append = |text: &'static str| step(ValueEdit::Append(text.into()));
    assert_eq!(mesh.run_steps([append("x")]), Ok(StepStatus::Done(100_001)));
    let steps = [
        append("y"),
        step(ValueEdit::SetTtl(Ttl::Ms(60_000))),
        append("z"),
        step(ValueEdit::Length),
    ];
    assert_eq!(mesh.run_steps(steps), Ok(StepStatus::Done(100_003)));
    assert_eq!(mesh.query_key(ValueQuery::Metadata(key("a"))).omitted_bytes, Some(100_003));
    assert_eq!(mesh.run_steps([patch(99_998), patch(100_004)]), Ok(StepStatus::Done(100_005)));
    mesh.drop_if = |_| false;
    mesh.kill(mesh.owner_of(&key("a")));
    mesh.run(2_000);
    let value = mesh.query_key(ValueQuery::Read(key("a"))).value.expect("the follower has it");
    assert_eq!(value.bytes.slice(99_997..), Bytes::from("1p1xyz\0p"));
    assert!(value.ttl_ms.is_some_and(|ms| ms < 60_000));
}

#[test]
fn a_request_can_empty_a_collection_and_create_a_string_in_its_place() {
    let list = |op| ValueStep::new(key("a"), CollectionOp::List(op).into());
    let push =
        || list(ListOp::Push { end: End::Back, elements: vec!["e".into()], if_exists: false });
    let empty = || list(ListOp::Trim(1, 0));
    let append = ValueStep::new(key("a"), ValueEdit::Append("p".into()));

    let mut mesh = Mesh::new();
    for create in [patch(0), append] {
        for pushed_before in [0, 1] {
            let delete = ValueStep::new(key("a"), ValueEdit::Delete);
            let steps = [delete, push(), empty(), create.clone()];
            let (first, second) = steps.split_at(1 + pushed_before);
            mesh.run_steps(first.to_vec()).expect("stored");
            assert_eq!(mesh.run_steps(second.to_vec()), Ok(StepStatus::Done(1)));

            let value = mesh.query_key(ValueQuery::Read(key("a"))).value;
            assert_eq!(value, Some(StoredValue::string("p".into(), None)));
        }
    }
}

#[test]
fn a_transaction_stops_once_its_reply_is_too_large() {
    let mut mesh = Mesh::new();
    mesh.run_steps([set("a", 1 << 20, Ttl::Infinite)]).expect("stored");
    // Without the early stop, these steps would copy 50 GiB.
    let step = ValueStep::new(key("a"), ValueEdit::Append("x".into())).returning_previous();
    assert_eq!(mesh.run_steps(vec![step; 50_000]), Err(ErrorCode::LimitExceeded));
}

#[test]
fn the_summaries_of_all_nodes_count_each_key_once_and_name_its_slot() {
    let mut mesh = Mesh::new();
    for (name, ttl) in [("a", Ttl::Infinite), ("b", Ttl::Ms(60_000)), ("c", Ttl::Ms(500))] {
        mesh.run_steps([set(name, 1, ttl)]).expect("stored");
    }
    let at = Millis(mesh.now + 500);
    let summaries: Vec<_> =
        mesh.machines.values().map(|it| it.ownership().key_summary(SPACE, at)).collect();
    let counts = summaries.iter().filter_map(|summary| summary.counts.get(&SPACE));
    assert_eq!(counts.fold((0, 0), |sum, it| (sum.0 + it.keys, sum.1 + it.with_ttl)), (2, 1));
    for slot in (0..SLOTS).map(Slot) {
        assert_eq!(summaries.iter().filter(|it| it.served.contains(slot)).count(), 1);
        let has_keys = ["a", "b", "c"].iter().any(|name| key(name).slot(SLOTS) == slot);
        assert_eq!(summaries.iter().any(|it| it.with_keys.contains(slot)), has_keys);
    }
}
