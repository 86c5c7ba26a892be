//! Several commands in one request, and reads in pages.
use super::super::collections::{operation, push};
use super::super::locks::key;
use super::*;
use orbweb_protocol::collection::{
    CollectionKind, CollectionOp, MemberOp, PAGE_BYTES, Parts, RangeRead, Selection,
};
use orbweb_protocol::time::PARKED_TIMEOUT_MS;
use orbweb_protocol::value::{StepStatus, ValueRead, ValueReply, ValueResponse, WriteBatch};

fn tagged(name: &str) -> ValueKey {
    ValueKey::new(KeySpace::Database(0), format!("{{t}}{name}").as_bytes()).expect("a short key")
}

fn increment(name: &str) -> ValueStep {
    ValueStep::new(tagged(name), ValueEdit::Add(1))
}

fn run_batch(mesh: &mut Mesh, commands: &[&[ValueStep]]) -> Vec<StepStatus> {
    let mut batch = WriteBatch::default();
    for command in commands {
        batch.push(command.iter().cloned());
    }
    match mesh.request(non_owner(mesh), operation(ValueRequest::Batch(batch))) {
        Reply::Values(ValueReply::Executed(all)) => {
            all.iter().map(|outcome| outcome.status).collect()
        }
        other => panic!("{other:?}"),
    }
}

fn non_owner(mesh: &Mesh) -> Incarnation {
    let owns = |node: &Incarnation| mesh.machines[node].ownership().owns(tagged("").slot(SLOTS));
    mesh.roles().into_iter().find(|node| !owns(node)).expect("three nodes")
}

fn query(mesh: &mut Mesh, query: ValueQuery) -> ValueResponse {
    match mesh.request(non_owner(mesh), RequestKind::Read(Query::Values(query))) {
        Reply::Value(response) => response,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_batch_ends_with_the_command_that_fills_a_page() {
    let mut mesh = Mesh::new();
    let large =
        ValueStep::new(tagged("large"), ValueEdit::Set(vec![0; PAGE_BYTES].into(), Ttl::Infinite));
    let read = ValueStep::new(tagged("large"), ValueEdit::ReadOnly).returning_previous();
    assert_eq!(
        run_batch(&mut mesh, &[&[large], &[read, increment("n")], &[increment("n")]]).len(),
        3
    );
    assert_eq!(run_batch(&mut mesh, &[&[increment("n")]]), [StepStatus::Done(2)]);

    let keys = ["n", "large", "n"].map(tagged).into();
    let response = query(&mut mesh, ValueQuery::Batch { keys, reads: vec![ValueRead::Bytes; 3] });
    assert!(matches!(response, ValueResponse::Outcomes(outcomes) if outcomes.len() == 2));
}

#[test]
fn the_owner_keeps_a_version_until_its_reader_stops() {
    let mut mesh = Mesh::new();
    let [owner, ..] = mesh.roles();
    mesh.write(owner, push(vec!["x".repeat(PAGE_BYTES / 2); 3]));
    let version_for = |mesh: &mut Mesh, reader| {
        let all = MemberOp::Read(RangeRead::new(Selection::ALL, Parts::Both));
        let op = CollectionOp::Any(CollectionKind::List, all).into();
        let ValueResponse::Page(_, version) =
            query(mesh, ValueQuery::Page { key: key(), op, reader })
        else {
            panic!("no page")
        };
        version
    };

    let first = version_for(&mut mesh, 1);
    mesh.write(owner, push(["new"]));
    assert_eq!(version_for(&mut mesh, 1), first);
    assert_ne!(version_for(&mut mesh, 2), first);

    mesh.run(3 * PARKED_TIMEOUT_MS);
    assert_ne!(version_for(&mut mesh, 1), first);
}
