//! Collections and scripts: what a change costs, what survives an owner, and what a full node allows.
use super::locks::key;
use super::replicas::{heal, run_without};
use super::*;
use orbweb_protocol::collection::CollectionKind::List;
use orbweb_protocol::collection::{CollectionOp, End, ListOp, MemberOp};
use orbweb_protocol::time::PARKED_TIMEOUT_MS;
use orbweb_protocol::value::{
    ScriptRequest, ScriptResult, ValueQuery, ValueReply, ValueRequest, ValueResponse, ValueStep,
};

fn step(op: CollectionOp) -> ValueStep {
    ValueStep::new(key(), op.into())
}

pub(super) fn push(elements: impl IntoIterator<Item = impl ToString>) -> ValueStep {
    let elements = elements.into_iter().map(|it| it.to_string().into()).collect();
    step(CollectionOp::List(ListOp::Push { end: End::Back, elements, if_exists: false }))
}

fn pop() -> ValueStep {
    step(CollectionOp::Any(List, MemberOp::Pop(End::Front, 1)))
}

pub(super) fn operation(request: ValueRequest) -> RequestKind {
    RequestKind::Operation(OperationBody::Values(request.into()))
}

impl Mesh {
    pub(super) fn write(&mut self, node: Incarnation, step: ValueStep) {
        let reply = self.request(node, operation(ValueRequest::Run(step.into())));
        assert!(matches!(reply, Reply::Values(ValueReply::Executed(_))), "{reply:?}");
    }

    /// The elements of the list that a node stores.
    pub(super) fn elements(&self, node: Incarnation) -> Vec<String> {
        let data = self.machines[&node].ownership().slot_data(key().slot(SLOTS));
        let list =
            data.and_then(|data| data.values.state(&key(), Millis(self.now)).value?.collection);
        list.iter()
            .flat_map(|list| list.iter())
            .map(|it| String::from_utf8_lossy(it.value).into())
            .collect()
    }
}

#[test]
fn a_change_of_a_large_list_is_replicated_in_a_small_frame() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.write(owner, push(0..20_000));
    mesh.drop_if = |frame| {
        assert!(
            format!("{frame:?}").len() < 10_000 && !format!("{frame:?}").contains("list of 2"),
            "{frame:?}"
        );
        false
    };
    mesh.write(requester, push(["last"]));
    mesh.write(requester, pop());
    assert_eq!(mesh.elements(follower), mesh.elements(owner));
    assert_eq!(mesh.elements(follower)[0], "1");
}

#[test]
fn a_new_follower_gets_a_list_that_needs_many_snapshot_parts() {
    let mut mesh = Mesh::new();
    let [owner, follower, third] = mesh.roles();
    for _ in 0..10 {
        mesh.write(owner, push((0..3_000).map(|n| format!("{n:100}"))));
    }
    run_without(&mut mesh, &[owner], 3_000);
    assert_eq!(mesh.elements(third).len(), 30_000);
    assert_eq!(mesh.elements(third), mesh.elements(follower));
}

#[test]
fn after_a_partition_a_list_has_the_pushes_of_both_sides_and_no_popped_element() {
    let mut mesh = Mesh::new();
    let [owner, follower, _] = mesh.roles();
    mesh.write(owner, push(["first", "second", "third"]));
    run_without(&mut mesh, &[owner], 2_000);
    mesh.copies = 1;
    mesh.set_view_on(&[owner], &[owner], &[]);
    mesh.run(2_000);
    for step in [push(["alone"]), pop(), pop()] {
        mesh.write(owner, step);
    }
    for step in [push(["rest"]), pop()] {
        mesh.write(follower, step);
    }
    mesh.copies = SETTINGS.copies;
    heal(&mut mesh);
    let mut elements = mesh.elements(owner);
    elements.sort();
    assert_eq!(elements, ["alone", "rest", "third"]);
}

#[test]
fn a_waiting_client_is_notified_of_a_push() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    let wait = RequestKind::Read(Query::Values(ValueQuery::AwaitMembers(key(), List)));
    let number = mesh.start_request(requester, alice(), wait);
    mesh.run(1_000);
    assert_eq!(mesh.replies.get(&number), None);
    mesh.write(owner, push(["job"]));
    assert_eq!(mesh.replies[&number], Reply::Value(ValueResponse::JobAvailable));
}

#[test]
fn writes_wait_for_a_script_which_runs_once() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    mesh.write(owner, push(["before"]));
    let script = ValueRequest::Script(ScriptRequest { key: key(), code: "code".into() });
    let script = mesh.start_request(requester, alice(), operation(script));
    let write =
        mesh.start_request(follower, alice(), operation(ValueRequest::Run(push(["after"]).into())));
    mesh.run(2_000);
    assert_eq!((mesh.scripts.len(), mesh.replies.get(&write)), (1, None));
    let result = ScriptResult { transaction: push(["script"]).into(), reply: "done".into() };
    let (node, job) = mesh.scripts.remove(0);
    mesh.inject(node, Event::ScriptFinished((job, result).into()));
    mesh.run(500);
    assert_eq!(mesh.replies[&script], Reply::Values(ValueReply::Script("done".into())));
    assert_eq!(mesh.elements(follower), ["before", "script", "after"]);
    assert_eq!((node, mesh.scripts.len()), (owner, 0));
}

#[test]
fn a_request_does_not_stay_parked_behind_one_that_has_expired() {
    let mut mesh = Mesh::new();
    let [owner, _, requester] = mesh.roles();
    mesh.write(owner, push(["job"]));
    // The script never finishes, so its request stays parked until it expires.
    let script = ValueRequest::Script(ScriptRequest { key: key(), code: "code".into() });
    mesh.start_request(requester, alice(), operation(script));
    mesh.run(3_000);
    let wait = RequestKind::Read(Query::Values(ValueQuery::AwaitMembers(key(), List)));
    let wait = mesh.start_request(requester, alice(), wait);
    mesh.run(PARKED_TIMEOUT_MS - 3_000);
    assert_eq!(mesh.replies.get(&wait), None);
    mesh.run(100);
    assert_eq!(mesh.replies.get(&wait), Some(&Reply::Value(ValueResponse::JobAvailable)));
}
