//! The collection workload: processes push jobs to lists, pop them, or reserve them with a script that moves them to a
//! sorted set. Others add users to sets, and remove them later.
use std::collections::BTreeSet;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use rand::Rng;

use orbweb_delivery::event::{Reply, RequestKind};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::codes::ErrorCode;
use orbweb_protocol::collection::CollectionKind::{List, Set};
use orbweb_protocol::collection::{
    AddOptions, CollectionOp, End, ListOp, MemberOp, Parts, RangeRead, Returned, Score, Selection,
    SortedSetOp,
};
use orbweb_protocol::ids::{Incarnation, Slot};
use orbweb_protocol::peer::Query;
use orbweb_protocol::time::Millis;
use orbweb_protocol::value::{
    KeySpace, StepOutcome, ValueKey, ValueQuery, ValueReply, ValueRequest, ValueResponse, ValueStep,
};

use super::clients::{CollectionCall, CollectionChecks, PendingRequest};
use super::script_run::{Script, ScriptRun};
use super::value_workload::to_request_kind;
use super::{SimEvent, World};
use crate::checkers::durability::parse_payload;
use crate::scenario::Scenario;

/// The number of slots with a list, a sorted set and a set.
const GROUPS: usize = 4;
/// Interval between two operations.
const INTERVAL_MS: u64 = 50;

fn key(group: usize, name: &str) -> ValueKey {
    ValueKey::new(KeySpace::Database(0), format!("{{g{group}}}{name}").as_bytes())
        .expect("a short key")
}

pub(super) fn push(element: Bytes) -> CollectionOp {
    CollectionOp::List(ListOp::Push { end: End::Back, elements: vec![element], if_exists: false })
}

pub(super) fn pop() -> CollectionOp {
    CollectionOp::Any(List, MemberOp::Pop(End::Front, 1))
}

/// The script of [`CollectionCall::Reserve`]. It returns the job, or nothing.
pub(super) fn reserve(run: &mut ScriptRun<'_>, group: usize) -> Bytes {
    let Some((_, job)) = run.run(&key(group, "waiting"), pop()).pop() else { return Bytes::new() };
    let member = (job.clone(), Score::new(job.len() as f64).expect("a number"));
    run.run(
        &key(group, "reserved"),
        CollectionOp::SortedSet(SortedSetOp::Add(vec![member], AddOptions::default())),
    );
    job
}

/// The numbers of the members that an outcome returns. Each is a name or else a value.
fn returned_numbers(outcome: &StepOutcome, parts: Parts) -> anyhow::Result<BTreeSet<u64>> {
    let Some(Returned::Members(members)) =
        outcome.output.as_ref().and_then(|it| it.returned.as_ref())
    else {
        return Ok(BTreeSet::new());
    };
    members
        .iter()
        .map(|(name, value)| parse_payload(if parts == Parts::Names { name } else { value }))
        .collect()
}

impl World {
    /// Runs the next random operation.
    pub(super) fn step_collections(&mut self) -> anyhow::Result<()> {
        self.schedule(SimEvent::CollectionStep, self.client_interval(INTERVAL_MS));
        let Some(node) = self.random_up_node() else { return Ok(()) };
        let (group, number) = (self.rng.random_range(0..GROUPS), self.clients.next_id());
        let checks = self.clients.collections.entry(group).or_default();
        let text = |number: u64| Bytes::from(number.to_string());
        let write = |name, op: CollectionOp| {
            to_request_kind(ValueRequest::Run(ValueStep::new(key(group, name), op.into()).into()))
        };
        let (call, kind) = match self.rng.random_range(0..10) {
            0..3 => (CollectionCall::Push(number), write("waiting", push(text(number)))),
            3 | 4 => {
                checks.jobs.begin_pop();
                (CollectionCall::Pop, write("waiting", pop()))
            }
            5 => {
                let request = Script::Reserve { queue: group }.to_request(key(group, "waiting"));
                (CollectionCall::Reserve, to_request_kind(request))
            }
            6 if !checks.online.is_empty() => {
                let user = checks.online.swap_remove(self.rng.random_range(0..checks.online.len()));
                checks.users.begin_removal(user);
                let remove = CollectionOp::Any(Set, MemberOp::Remove(vec![text(user)]));
                (CollectionCall::RemoveUser(user), write("online", remove))
            }
            6 | 7 => {
                let insert =
                    CollectionOp::Any(Set, MemberOp::Insert(vec![(text(number), Bytes::new())]));
                (CollectionCall::AddUser(number), write("online", insert))
            }
            _ => {
                let read = CollectionOp::Any(
                    Set,
                    MemberOp::Read(RangeRead::new(Selection::ALL, Parts::Names)),
                );
                let query = ValueQuery::Members(key(group, "online"), read.into());
                (CollectionCall::ReadUsers(self.now), RequestKind::Read(Query::Values(query)))
            }
        };
        self.send_request(
            node,
            Channel::anonymous(),
            kind,
            Some(PendingRequest::Collection(group, call)),
        )
    }

    fn slot_of_group(&self, group: usize) -> Slot {
        key(group, "").slot(self.config.slots)
    }

    pub(super) fn handle_collection_reply(
        &mut self,
        node: Incarnation,
        group: usize,
        call: CollectionCall,
        reply: Reply,
    ) -> anyhow::Result<()> {
        let (slot, now) = (self.slot_of_group(group), self.now);
        if !matches!(reply, Reply::Failed(_)) {
            self.observe_response(node, slot, matches!(reply, Reply::Values(_)));
        }
        self.log(format_args!("{node:?}, group {group}: {call:?}: {reply:?}"));
        let strict = self.is_strict(slot);
        let CollectionChecks { jobs, users, online } =
            self.clients.collections.entry(group).or_default();

        match (call, reply) {
            (_, Reply::Failed(code)) => {
                ensure!(code.is_temporary(), "I18: {call:?} got {code:?}");
                if matches!(call, CollectionCall::Pop) && code != ErrorCode::Internal {
                    jobs.end_pop();
                }
            }
            (CollectionCall::Push(job), Reply::Values(_)) => jobs.acknowledge_addition(job, now),
            (CollectionCall::Pop, Reply::Values(ValueReply::Executed(outcomes))) => {
                jobs.end_pop();
                for job in returned_numbers(&outcomes[0], Parts::Values)? {
                    jobs.check_popped(job, now, strict)?;
                }
            }
            (CollectionCall::Reserve, Reply::Values(ValueReply::Script(job)))
                if !job.is_empty() =>
            {
                jobs.check_popped(parse_payload(&job)?, now, strict)?;
                self.outcome.mark("job reserved by a script", 1);
            }
            (CollectionCall::Reserve, Reply::Values(_)) => {}
            (CollectionCall::AddUser(user), Reply::Values(_)) => {
                users.acknowledge_addition(user, now);
                online.push(user);
            }
            (CollectionCall::RemoveUser(user), Reply::Values(ValueReply::Executed(outcomes))) => {
                if outcomes[0].is_done() {
                    users.acknowledge_removal(user, now);
                }
            }
            (CollectionCall::ReadUsers(since), Reply::Value(ValueResponse::Outcome(outcome))) => {
                if strict {
                    users.check_members(
                        &returned_numbers(&outcome, Parts::Names)?,
                        &BTreeSet::new(),
                        since,
                    )?;
                }
            }
            (call, reply) => bail!("I18: {reply:?} is not a valid reply to {call:?}"),
        }
        Ok(())
    }

    /// Checks at the end that the owners have all acknowledged members, and none that was removed.
    pub(super) fn check_collections(&self) -> anyhow::Result<()> {
        for (group, checks) in &self.clients.collections {
            let slot = self.slot_of_group(*group);
            // In `chaos`, a node may die as the last replica of some data.
            if self.config.scenario == Scenario::Chaos || self.was_lost(slot) {
                continue;
            }
            let mut nodes = self.nodes.values().map(|node| &node.machine);
            let owner =
                nodes.find(|node| node.ownership().owns(slot)).context("each slot has an owner")?;
            let numbers = |name| -> anyhow::Result<BTreeSet<u64>> {
                let value = owner.value_for_script(&key(*group, name), Millis(self.now)).value;
                let Some(members) = value.and_then(|it| it.collection) else {
                    return Ok(BTreeSet::new());
                };
                let is_list = members.kind() == List;
                members
                    .iter()
                    .map(|it| {
                        parse_payload(&if is_list { it.value_bytes() } else { it.name_bytes() })
                    })
                    .collect()
            };
            let checked =
                checks.jobs.check_members(&numbers("waiting")?, &numbers("reserved")?, u64::MAX);
            let checked = checked.and(checks.users.check_members(
                &numbers("online")?,
                &BTreeSet::new(),
                u64::MAX,
            ));
            checked.with_context(|| format!("group {group} in {slot:?}"))?;
        }
        Ok(())
    }
}
