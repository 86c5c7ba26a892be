//! Requests wait for a long script or a large write, but only while its owner works on it.
use super::collections::{operation, push};
use super::locks::key;
use super::slow_links::SlowLinks;
use super::*;
use crate::event::SCRIPT_HEARTBEAT_MS;
use orbweb_protocol::time::{BUSY_EXTENSION_MS, BUSY_TIMEOUT_MS};
use orbweb_protocol::value::{
    ScriptRequest, ScriptResult, Ttl, ValueEdit, ValueGuard, ValueQuery, ValueReply, ValueRequest,
    ValueStep,
};

const TIMED_OUT: Reply = Reply::Failed(ErrorCode::Internal);

impl Mesh {
    fn start_script(&mut self, node: Incarnation) -> u64 {
        self.write(node, push(["before"]));
        let script = ValueRequest::Script(ScriptRequest { key: key(), code: "code".into() });
        self.start_request(node, alice(), operation(script))
    }

    fn start_push(&mut self, node: Incarnation) -> u64 {
        self.start_request(node, alice(), operation(ValueRequest::Run(push(["after"]).into())))
    }

    /// Advances the clock while the script sends heartbeats.
    fn run_script(&mut self, ms: u64) {
        let until = self.now + ms;
        while self.now < until {
            self.run(SCRIPT_HEARTBEAT_MS);
            let (node, job) = self.scripts[0].clone();
            self.inject(node, Event::ScriptRunning(job.into()));
        }
    }

    /// The event that ends the running script, and the node that gets it.
    fn script_result(&mut self, step: ValueStep) -> (Incarnation, Event) {
        let result = ScriptResult { transaction: step.into(), reply: "done".into() };
        let (node, job) = self.scripts.remove(0);
        let machine = self.machines.get_mut(&node).expect("the owner runs");
        match machine.start_large_write(&job, &result, Millis(self.now)) {
            Some(write) => (node, Event::WritePrepared((job, write.prepare(result)).into())),
            None => (node, Event::ScriptFinished((job, result).into())),
        }
    }
}

#[test]
fn requests_wait_for_a_script_that_outlasts_their_timeout() {
    for role in 0..3 {
        let mut mesh = Mesh::new();
        let (node, follower) = (mesh.roles()[role], mesh.roles()[1]);
        let (script, write) = (mesh.start_script(node), mesh.start_push(node));
        let read = RequestKind::Read(Query::Values(ValueQuery::Read(key())));
        let read = mesh.start_request(node, alice(), read);
        mesh.run_script(2 * BUSY_EXTENSION_MS);
        let (owner, result) = mesh.script_result(push(["script"]));
        mesh.inject(owner, result);
        mesh.run(500);
        assert_eq!(mesh.replies[&script], Reply::Values(ValueReply::Script("done".into())));
        assert!(matches!(mesh.replies[&write], Reply::Values(ValueReply::Executed(_))));
        assert!(matches!(mesh.replies[&read], Reply::Value(_)));
        assert_eq!(mesh.elements(follower), ["before", "script", "after"]);
        assert!(mesh.scripts.is_empty(), "the script runs again");
    }
}

#[test]
fn publications_overtake_a_script_and_the_writes_behind_it() {
    for role in 0..3 {
        let mut mesh = Mesh::new();
        let node = mesh.roles()[role];
        mesh.start_script(node);
        let mut writes = Vec::new();
        for _ in 0..300 {
            let publish = mesh.start_request(node, alice(), publication("1"));
            writes.push(mesh.start_push(node));
            assert!(matches!(mesh.replies.get(&publish), Some(Reply::Published { .. })));
        }
        mesh.run_script(1_000);

        let (owner, result) = mesh.script_result(push(["script"]));
        mesh.inject(owner, result);
        for write in writes {
            assert!(matches!(mesh.replies[&write], Reply::Values(ValueReply::Executed(_))));
        }
        let elements = mesh.elements(mesh.roles()[1]);
        assert_eq!(elements[..2], ["before", "script"]);
        assert_eq!(elements.len(), 302);
    }
}

#[test]
fn a_script_waits_for_a_replication_that_outlasts_its_timeout() {
    let mut mesh = Mesh::new();
    let [_, follower, requester] = mesh.roles();
    let script = mesh.start_script(requester);
    mesh.run(20);
    let mut links = SlowLinks::new(mesh, 1_500, 10);
    let (owner, result) = links.mesh.script_result(push(vec!["x".repeat(100_000); 120]));
    links.inject(owner, result);
    links.run(OPERATION_TIMEOUT_MS + 500);
    assert_eq!(links.mesh.replies.get(&script), None);
    links.run(2 * BUSY_EXTENSION_MS);
    assert_eq!(links.mesh.replies[&script], Reply::Values(ValueReply::Script("done".into())));
    assert_eq!(links.mesh.elements(follower).len(), 121);
}

#[test]
fn publications_pass_between_the_parts_of_a_large_write_which_stays_atomic() {
    for is_killed in [false, true] {
        let mut mesh = Mesh::new();
        let [_, follower, requester] = mesh.roles();
        let script = mesh.start_script(requester);
        let mut links = SlowLinks::new(mesh, 10_000, 10);
        let (owner, result) = links.mesh.script_result(push(vec!["x".repeat(10_000); 2_000]));
        links.inject(owner, result);

        let started_at = links.mesh.now;
        assert!(matches!(
            links.request(requester, alice(), publication("1")),
            Reply::Published { .. }
        ));
        assert!(links.mesh.now - started_at < 400, "it waits for more than one window");
        assert_eq!(links.mesh.replies.get(&script), None);

        if is_killed {
            links.mesh.kill(owner);
            assert_eq!(links.mesh.elements(follower), ["before"]);
        } else {
            links.run(5_000);
            assert_eq!(
                links.mesh.replies[&script],
                Reply::Values(ValueReply::Script("done".into()))
            );
            assert_eq!(links.mesh.elements(follower).len(), 2_001);
        }
    }
}

/// Starts a write of 20 MB to a slot that has a spare replica. One follower receives at this rate, and the other at
/// 10 MB/s. Returns the number of the write's request, and the slow follower.
fn start_write_with_slow_follower(
    role: usize,
    bytes_per_ms: usize,
) -> (SlowLinks, u64, Incarnation) {
    let mut mesh = Mesh::new();
    let (owner, slow, fast) = (mesh.roles()[0], mesh.roles()[role], mesh.roles()[3 - role]);
    mesh.write(owner, push(vec!["x".repeat(10_000); 200]));
    mesh.run(3_000);
    assert!([slow, fast].iter().all(|node| mesh.values_on(*node) == 1), "there is no spare");

    let script = mesh.start_script(fast);
    let (_, result) = mesh.script_result(push(vec!["x".repeat(10_000); 2_000]));
    let mut links = SlowLinks::new(mesh, 10_000, 10);
    links.receive_rates.insert(slow, bytes_per_ms);
    links.inject(owner, result);
    (links, script, slow)
}

#[test]
fn a_large_write_builds_no_backlog_at_a_follower_that_its_commit_does_not_need() {
    for role in [1, 2] {
        // The write outlasts the timeout of its request.
        let (mut links, script, slow) = start_write_with_slow_follower(role, 1_500);

        while !links.mesh.replies.contains_key(&script) {
            let started_at = links.mesh.now;
            let reply = links.request(slow, alice(), publication("1"));
            let waited_ms = links.mesh.now - started_at;
            assert!(matches!(reply, Reply::Published { .. }), "{reply:?}");
            assert!(waited_ms < 1_000, "a publication has waited for {waited_ms} ms");
        }
        assert_eq!(links.mesh.replies[&script], Reply::Values(ValueReply::Script("done".into())));
    }
}

#[test]
fn a_large_write_goes_on_without_a_follower_that_falls_silent() {
    for role in [1, 2] {
        let (mut links, script, slow) = start_write_with_slow_follower(role, 1_500);
        links.run(1_000);

        links.mesh.machines.remove(&slow);
        links.run(1_000);

        // A new replica set voids the write, so its script runs again.
        if role == 1 {
            let (owner, result) = links.mesh.script_result(push(vec!["x".repeat(10_000); 2_000]));
            links.inject(owner, result);
        }
        links.run(5_000);
        assert_eq!(links.mesh.replies[&script], Reply::Values(ValueReply::Script("done".into())));
    }
}

#[test]
fn a_large_write_ends_although_its_last_parts_fill_the_log() {
    let mut mesh = Mesh::new();
    let script = mesh.start_script(mesh.roles()[2]);
    let (owner, result) = mesh.script_result(push(vec!["x".repeat(9_000_000); 4]));

    mesh.inject(owner, result);
    mesh.run(500);
    assert_eq!(mesh.replies[&script], Reply::Values(ValueReply::Script("done".into())));
}

#[test]
fn more_publications_than_a_large_write_has_room_for_wait_for_it() {
    let mut mesh = Mesh::new();
    let [_, follower, requester] = mesh.roles();
    let script = mesh.start_script(requester);
    let (owner, result) = mesh.script_result(push(vec!["x".repeat(10_000); 200]));
    let publications: Vec<_> =
        (0..4_200).map(|_| mesh.start_request(requester, alice(), publication("1"))).collect();

    mesh.inject(owner, result);
    mesh.run(100);
    assert_eq!(mesh.replies[&script], Reply::Values(ValueReply::Script("done".into())));
    assert!(
        publications.iter().all(|number| matches!(mesh.replies[number], Reply::Published { .. }))
    );
    assert_eq!(mesh.elements(follower).len(), 201);
}

#[test]
fn a_script_that_never_ends_times_out_and_unlocks_its_slot() {
    let mut mesh = Mesh::new();
    let [.., requester] = mesh.roles();
    let script = mesh.start_script(requester);
    mesh.run_script(OPERATION_TIMEOUT_MS + 500);
    assert_eq!(mesh.replies.get(&script), None);
    mesh.run_script(BUSY_TIMEOUT_MS - OPERATION_TIMEOUT_MS);
    assert_eq!(mesh.replies[&script], TIMED_OUT);
    mesh.write(requester, push(["after"]));
}

#[test]
fn the_wait_ends_with_the_owner_and_holds_up_no_later_write() {
    let mut mesh = Mesh::new();
    let [owner, follower, requester] = mesh.roles();
    let script = mesh.start_script(requester);
    mesh.run_script(OPERATION_TIMEOUT_MS + 500);
    let write = mesh.start_push(requester);
    mesh.kill(owner);
    assert_eq!(mesh.replies[&script], TIMED_OUT);
    mesh.run(1_500);
    assert!(matches!(mesh.replies[&write], Reply::Values(ValueReply::Executed(_))));
    assert_eq!(mesh.elements(follower), ["before", "after"]);
}

#[test]
fn a_write_with_a_long_timeout_is_applied_once_after_a_cut() {
    for (cut_ms, is_applied_before) in [(6_000, true), (30_000, false), (55_000, true)] {
        let mut mesh = Mesh::new();
        let all @ [owner, follower, requester] = mesh.roles();
        mesh.write(requester, push(["before"]));

        mesh.lose_if = Box::new(move |sent| {
            sent.to == requester || sent.from == requester && !is_applied_before
        });
        let RequestKind::Operation(write) = operation(ValueRequest::Run(push(["during"]).into()))
        else {
            unreachable!()
        };
        let write = mesh.start_request(
            requester,
            alice(),
            RequestKind::OperationWithTimeout(write, 60_000),
        );
        let read = Query::Values(ValueQuery::Read(key()));
        let read =
            mesh.start_request(requester, alice(), RequestKind::ReadWithTimeout(read, 60_000));
        mesh.partitioned = vec![requester];
        mesh.set_view(&[owner, follower]);
        mesh.idle(cut_ms);

        mesh.lose_if = Box::new(|_| false);
        mesh.partitioned.clear();
        mesh.set_view(&all);
        mesh.run(3_000);
        assert!(
            matches!(mesh.replies[&write], Reply::Values(ValueReply::Executed(_))),
            "after {cut_ms} ms"
        );
        assert!(matches!(mesh.replies[&read], Reply::Value(_)));
        assert_eq!(mesh.elements(follower), ["before", "during"]);
    }
}

#[test]
fn a_key_expires_after_the_script_that_has_read_it_and_no_later() {
    let mut mesh = Mesh::new();
    let [owner, follower, _] = mesh.roles();
    mesh.write(owner, push(["first"]));
    mesh.write(owner, ValueStep::new(key(), ValueEdit::SetTtl(Ttl::Ms(1_000))));
    let script = mesh.start_script(owner);
    mesh.run_script(2_000);
    let read = mesh.start_request(
        follower,
        alice(),
        RequestKind::Read(Query::Values(ValueQuery::Read(key()))),
    );
    mesh.run_script(500);

    let state = mesh.machines[&owner].value_for_script(&key(), Millis(mesh.now));
    assert!(state.value.is_some());
    let mut result = ScriptResult { transaction: push(["script"]).into(), reply: "done".into() };
    result.transaction.guards.push(ValueGuard { key: key(), version: state.version });
    let (_, job) = mesh.scripts.remove(0);
    mesh.inject(owner, Event::ScriptFinished((job, result).into()));
    mesh.run(100);

    assert_eq!(mesh.replies[&script], Reply::Values(ValueReply::Script("done".into())));
    assert!(
        matches!(&mesh.replies[&read], Reply::Value(orbweb_protocol::value::ValueResponse::State(state)) if state.value.is_none())
    );
}

#[test]
fn a_withdrawn_write_runs_only_if_it_has_started() {
    for role in 0..3 {
        let mut mesh = Mesh::new();
        let node = mesh.roles()[role];
        let script = mesh.start_script(node);
        let [withdrawn, kept] = [(); 2].map(|()| mesh.start_push(node));
        mesh.run_script(BUSY_EXTENSION_MS);

        for number in [script, withdrawn] {
            let request = RequestId { shard: ShardId(0), number };
            mesh.inject(node, Event::Withdraw(request, key().slot(SLOTS)));
        }
        let (owner, result) = mesh.script_result(push(["script"]));
        mesh.inject(owner, result);
        mesh.run(500);

        assert_eq!(mesh.replies[&script], Reply::Values(ValueReply::Script("done".into())));
        assert_eq!(mesh.replies[&withdrawn], Reply::Values(ValueReply::Conflict));
        assert!(matches!(mesh.replies[&kept], Reply::Values(ValueReply::Executed(_))));
        assert_eq!(mesh.elements(owner), ["before", "script", "after"]);
    }
}

#[test]
fn a_withdrawn_write_doesnt_run_at_the_next_owner() {
    let mut mesh = Mesh::new();
    let [owner, follower, node] = mesh.roles();
    mesh.write(node, push(["before"]));
    mesh.machines.remove(&owner);

    let number = mesh.start_push(node);
    mesh.inject(node, Event::Withdraw(RequestId { shard: ShardId(0), number }, key().slot(SLOTS)));
    mesh.set_view(&[follower, node]);
    mesh.run(3_000);

    assert_eq!(mesh.replies[&number], Reply::Values(ValueReply::Conflict));
    assert_eq!(mesh.elements(follower), ["before"]);
}

#[test]
fn a_slot_with_subscriptions_in_flight_is_compared_seldom_but_not_never() {
    for (is_busy, comparisons) in [(false, 6), (true, 1)] {
        let mut mesh = Mesh::new();
        let [_, _, requester] = mesh.roles();
        mesh.connect(requester, 1);
        mesh.run(6_000);

        mesh.drop_if = |frame| matches!(frame, PeerFrame::Query { .. } | PeerFrame::Digest { .. });
        for client in (2..32).map(ClientId) {
            if is_busy {
                let subscribe = RequestKind::Subscribe { client, info: None, recover: Recover::No };
                mesh.start_request(requester, alice(), subscribe);
            }
            mesh.run(1_000);
        }
        let digests =
            mesh.dropped.iter().filter(|(_, it)| matches!(it.frame, PeerFrame::Digest { .. }));
        assert_eq!(digests.count(), comparisons);
    }
}
