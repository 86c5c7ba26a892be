//! Replies that need several pages of members. Each page is encoded when it arrives, so no step is long. If the
//! collection changes between two pages, its owner reads it again in one step.
use bytes::{Bytes, BytesMut};

use super::{PartResult, PlanPart, ReplyKind};
use crate::errors::NO_MEMORY_FOR_REPLY;
use crate::remote::run_parts_at_owner;
use crate::resp::{Resp, RespVersion};
use orbweb_client::store::Store;
use orbweb_ports::yield_if_due;
use orbweb_protocol::value::{StepOutcome, StepStatus, ValueStep};
use orbweb_runtime::memory::MemoryTracker;

/// The owner reads no larger reply in one step: the writes to its slot would wait for too long.
const READ_AT_ONCE_BYTES_MAX: usize = 16 << 20;

/// Runs a read that doesn't fit into one page, and returns its reply.
pub(crate) async fn read_large(
    store: &Store,
    step: ValueStep,
    reply_kind: &ReplyKind,
    version: RespVersion,
    mut memory: MemoryTracker,
) -> Result<Resp, Resp> {
    let read_state = || store.read_after(None, step.key.clone(), false);
    let before = read_state().await?.version;
    let reply = read_pages(store, &step, reply_kind, version, &mut memory).await?;
    let Resp::Encoded(parts) = &reply else { return Ok(reply) };
    if parts.iter().map(Bytes::len).sum::<usize>() > READ_AT_ONCE_BYTES_MAX
        || !read_state().await?.version.has_changed_since(&before)
    {
        return Ok(reply);
    }
    let outcome = read_at_once(store, step).await?;
    Ok(outcome.map_or(reply, |outcome| reply_kind.build(std::iter::once(outcome))))
}

async fn read_pages(
    store: &Store,
    step: &ValueStep,
    reply_kind: &ReplyKind,
    version: RespVersion,
    memory: &mut MemoryTracker,
) -> Result<Resp, Resp> {
    let (mut page, mut parts, mut count) = (store.read_step(None, step).await?, Vec::new(), 0);
    loop {
        let next = store.continue_step(&step.key, &page);
        let (reply, mut part) = (reply_kind.build(std::iter::once(page)), BytesMut::new());
        let Some((type_byte, items)) = reply.write_items(version, &mut part) else {
            return Ok(reply);
        };
        count += items;
        memory.try_add(part.len()).then_some(()).ok_or(NO_MEMORY_FOR_REPLY)?;
        parts.push(part.freeze());
        yield_if_due().await;
        let Some(next) = next else {
            parts.insert(0, format!("{}{count}\r\n", char::from(type_byte)).into());
            return Ok(Resp::Encoded(parts));
        };
        page = next.await?;
    }
}

/// `None` if the members need more memory than the owner gives a script.
async fn read_at_once(store: &Store, step: ValueStep) -> Result<Option<StepOutcome>, Resp> {
    let keys = [step.key.clone()];
    let results = run_parts_at_owner(store, &keys, vec![PlanPart::Step(step)], Vec::new()).await?;
    Ok(match results.unwrap_or_default().pop() {
        Some(PartResult::Step(outcome)) if outcome.status != StepStatus::TooLong => Some(outcome),
        _ => None,
    })
}
