//! `XREAD`. In a transaction or a script it doesn't block. If the entries exceed a limit, the reply has the first ones:
//! the client continues from their ids, and an error would repeat for ever.
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use futures_util::future::join_all;

use super::{entries, parse_id};
use crate::context::RedisContext;
use crate::errors::{REPLY_BYTES_MAX, SYNTAX};
use crate::resp::Resp;
use crate::values::{OpResult, PlanResult, Procedure, ValueCall, ValuePlan, reserve_for_keys};
use orbweb_client::store::Store;
use orbweb_ports::yield_if_due;
use orbweb_protocol::collection::CollectionKind::Stream;
use orbweb_protocol::collection::{
    CollectionOp, EntryId, MemberOp, Parts, RangeRead, Selection, StreamOp,
};
use orbweb_protocol::value::{StepOutcome, ValueKey, ValueStep};

/// The size of the entries in one reply. It leaves room for the other replies of a transaction.
const ENTRIES_BYTES_MAX: usize = REPLY_BYTES_MAX - (1 << 20);
/// The size of one request: about 16,000 streams. The owner does nothing else while it reads them.
const REQUEST_BYTES_MAX: usize = 2 << 20;
/// How many slots are read concurrently. Each may return a page, or one large entry.
const CONCURRENT_SLOTS_MAX: usize = 16;

/// A parsed command.
#[derive(Clone, Debug)]
pub(crate) struct StreamRead {
    /// Each stream, with the last id that the client has. `None` is `$`.
    pub(crate) positions: Vec<(ValueKey, Option<EntryId>)>,
    count: u64,
    /// How long it blocks; `None` if it doesn't, and zero if it blocks without a limit.
    pub(crate) timeout: Option<Duration>,
}

pub(crate) fn xread(call: &ValueCall<'_>) -> PlanResult {
    let read = StreamRead::parse(call)?;
    let keys = read.positions.iter().map(|(key, _)| key.clone()).collect();
    let procedure = Procedure::Read(read.clone());

    let plan = ValuePlan::read_modify_write(keys, move |values| {
        let mut reply = Reply::default();
        for (index, (key, after)) in read.positions.iter().enumerate() {
            let mut next = Some(read.op(*after));
            while !reply.is_full()
                && let Some(op) = next
            {
                let page = StepOutcome::of_page(&op, values.value(key));
                next = page.rest().cloned();
                reply.add(index, page.try_into()?);
            }
        }
        Ok(reply.finish(&read).unwrap_or(Resp::NilArray))
    });
    Ok(plan.with_procedure(procedure))
}

/// The keys and the ids of a request.
pub(crate) fn keys_and_ids<'a>(args: &'a [&'a [u8]]) -> Result<[&'a [&'a [u8]]; 2], Resp> {
    let word =
        (1..args.len() - 1).step_by(2).find(|index| args[*index].eq_ignore_ascii_case(b"streams"));
    let rest = &args[word.ok_or(SYNTAX)? + 1..];
    if !rest.len().is_multiple_of(2) {
        return Err(Resp::static_error(
            "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified.",
        ));
    }
    Ok(rest.split_at(rest.len() / 2).into())
}

impl StreamRead {
    fn parse(call: &ValueCall<'_>) -> Result<Self, Resp> {
        let [_, ids] = keys_and_ids(call.args)?;
        let first_key = call.args.len() - 2 * ids.len();
        let mut read = Self { positions: Vec::new(), count: u64::MAX, timeout: None };
        for index in (1..first_key - 1).step_by(2) {
            if call.is(index, "count") {
                read.count = match call.integer(index + 1)? {
                    ..=0 => u64::MAX,
                    count => count.unsigned_abs(),
                };
            } else if call.is(index, "block") {
                let ms = call.integer(index + 1).map_err(|_| {
                    Resp::static_error("ERR timeout is not an integer or out of range")
                })?;
                let ms =
                    ms.try_into().map_err(|_| Resp::static_error("ERR timeout is negative"))?;
                read.timeout = Some(Duration::from_millis(ms));
            } else {
                return Err(SYNTAX);
            }
        }

        for (index, id) in (first_key..).zip(ids) {
            let after = if *id == b"$" { None } else { Some(parse_id(id, 0)?) };
            read.positions.push((call.key(index)?, after));
        }
        Ok(read)
    }

    fn op(&self, after: Option<EntryId>) -> CollectionOp {
        let first = after.and_then(|after| after.offset(1));
        let selection = first.map_or(Selection::NONE, |first| first.up_to(EntryId::MAX));
        CollectionOp::Any(
            Stream,
            MemberOp::Read(RangeRead {
                limit: self.count,
                ..RangeRead::new(selection, Parts::Both)
            }),
        )
    }

    /// Reads all streams, or only those in the slot of a `changed` one. `None` if they have no later entry.
    pub(crate) async fn run(
        &mut self,
        context: &RedisContext,
        changed: Option<&ValueKey>,
    ) -> Result<Option<Resp>, Resp> {
        let store = &context.store;
        let mut memory = reserve_for_keys(&context.memory, self.positions.len())?;
        self.resolve(store).await?;

        let slot = changed.map(|key| store.slot(key));
        let reads = (self.positions.iter().enumerate())
            .filter(|(_, (key, _))| slot.is_none_or(|slot| store.slot(key) == slot))
            .map(|(index, (key, after))| {
                (index, ValueStep::new(key.clone(), self.op(*after).into()))
            })
            .collect();

        let mut reply = Reply::default();
        let add = |index, page| {
            // The connection needs as much again to encode the entries.
            let bytes = 2 * reply.add(index, page);
            !reply.is_full() && (bytes == 0 || memory.try_add(bytes))
        };
        read_pages(store, reads, add).await?;
        Ok(reply.finish(self))
    }

    /// Replaces each `$` with the stream's last id, which then holds through a failover.
    async fn resolve(&mut self, store: &Store) -> Result<(), Resp> {
        let last_id = CollectionOp::Stream(StreamOp::LastId);
        let reads = (self.positions.iter().enumerate())
            .filter(|(_, (_, after))| after.is_none())
            .map(|(index, (key, _))| (index, ValueStep::new(key.clone(), last_id.clone().into())))
            .collect();

        let set = |index: usize, last: OpResult| {
            self.positions[index].1 = Some(EntryId::from_bytes(&last.value().unwrap_or_default()));
            true
        };
        read_pages(store, reads, set).await
    }
}

/// Runs numbered reads, and passes their pages to a callback until that returns false. The reads of one slot share a
/// request, and so see one moment, until they have returned a page.
async fn read_pages(
    store: &Store,
    reads: Vec<(usize, ValueStep)>,
    mut on_page: impl FnMut(usize, OpResult) -> bool,
) -> Result<(), Resp> {
    let mut by_slot = BTreeMap::<_, VecDeque<_>>::new();
    for (index, step) in reads {
        by_slot.entry(store.slot(&step.key)).or_default().push_back((index, step));
    }

    while !by_slot.is_empty() {
        let requests: Vec<_> =
            by_slot.values().take(CONCURRENT_SLOTS_MAX).map(next_request).collect();
        let responses = join_all(requests.iter().map(|steps| store.read_batch(steps))).await;

        for (queue, pages) in by_slot.values_mut().zip(responses) {
            for page in pages? {
                let Some((index, step)) = queue.pop_front() else { break };
                if let Some(rest) = page.rest() {
                    queue.push_front((index, ValueStep::new(step.key, rest.clone().into())));
                }
                if !on_page(index, page.try_into()?) {
                    return Ok(());
                }
            }
        }
        by_slot.retain(|_, queue| !queue.is_empty());
        yield_if_due().await;
    }
    Ok(())
}

fn next_request(queue: &VecDeque<(usize, ValueStep)>) -> Vec<&ValueStep> {
    let mut bytes = 0;
    let fits = |step: &&ValueStep| {
        bytes += step.size_bytes();
        bytes <= REQUEST_BYTES_MAX
    };
    queue.iter().map(|(_, step)| step).take_while(fits).collect()
}

/// The entries that were found.
#[derive(Default)]
struct Reply {
    /// By the index of their stream in the command.
    entries: BTreeMap<usize, Vec<Resp>>,
    /// Their size, with that of the entries that didn't fit.
    bytes: usize,
}

impl Reply {
    /// Adds the entries of a page that fit, and returns the size of the page.
    fn add(&mut self, stream: usize, page: OpResult) -> usize {
        let before = self.bytes;
        for entry in entries(page) {
            self.bytes += entry.encoded_size();
            if !self.is_full() {
                self.entries.entry(stream).or_default().push(entry);
            }
        }
        self.bytes - before
    }

    fn is_full(&self) -> bool {
        self.bytes > ENTRIES_BYTES_MAX
    }

    fn finish(self, read: &StreamRead) -> Option<Resp> {
        let name = |stream: usize| Resp::bulk(read.positions[stream].0.name());
        let items: Vec<_> = self
            .entries
            .into_iter()
            .flat_map(|(stream, entries)| [name(stream), Resp::Array(entries)])
            .collect();
        (!items.is_empty()).then_some(Resp::NestedMap(items))
    }
}
