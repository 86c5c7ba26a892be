//! Replies that need several pages of members. Each page is encoded when it arrives, so no step is long. All pages are
//! from one version of the collection, which its owner keeps meanwhile.
use bytes::BytesMut;

use super::{ConflictRetry, PartResult, PlanPart, ReplyKind};
use crate::context::RedisContext;
use crate::errors::NO_MEMORY_FOR_REPLY;
use crate::remote::run_parts_at_owner;
use crate::resp::{Resp, RespVersion};
use orbweb_client::store::Store;
use orbweb_ports::yield_if_due;
use orbweb_protocol::collection::CollectionOp;
use orbweb_protocol::value::{StepOutcome, StepStatus, ValueKey, ValueStep, ValueVersion};
use orbweb_runtime::memory::MemoryCategory;

/// Why the pages of a read don't belong together.
enum Mismatch {
    /// The owner has lost the version, as in a failover.
    VersionLost,
    /// The collection has changed, and an owner of release 0.6 keeps no version.
    OldOwner,
}

/// Runs a read that doesn't fit into one page, and returns its reply.
pub(crate) async fn read_large(
    context: &RedisContext,
    key: &ValueKey,
    op: &CollectionOp,
    reply_kind: &ReplyKind,
    version: RespVersion,
) -> Result<Resp, Resp> {
    let mut retry = ConflictRetry::default();
    loop {
        match read_pages(context, key, op, reply_kind, version).await? {
            Ok(reply) => return Ok(reply),
            Err(Mismatch::OldOwner)
                if let Some(outcome) = read_at_once(&context.store, key, op).await? =>
            {
                return Ok(reply_kind.build(std::iter::once(outcome)));
            }
            Err(_) => retry.backoff().await?,
        }
    }
}

async fn read_pages(
    context: &RedisContext,
    key: &ValueKey,
    op: &CollectionOp,
    reply_kind: &ReplyKind,
    resp_version: RespVersion,
) -> Result<Result<Resp, Mismatch>, Resp> {
    let store = &context.store;
    let reader = rand::random();
    let before = version_of(store, key).await?;
    let (mut page, first_version) = store.read_members(key, op, reader).await?;

    let mut memory = context.memory.tracker(MemoryCategory::Ports);
    let mut parts = Vec::new();
    let mut count = 0;
    let type_byte = loop {
        let next = page.rest().map(|rest| store.read_members(key, rest, reader));
        let reply = reply_kind.build(std::iter::once(page));
        let mut part = BytesMut::new();
        let Some((type_byte, items)) = reply.write_items(resp_version, &mut part) else {
            return Ok(Ok(reply));
        };
        count += items;
        memory.try_add(part.len()).then_some(()).ok_or(NO_MEMORY_FOR_REPLY)?;
        parts.push(part.freeze());
        yield_if_due().await;

        let Some(next) = next else { break type_byte };
        page = match next.await? {
            (page, version) if version == first_version => page,
            _ => return Ok(Err(Mismatch::VersionLost)),
        };
    };

    if first_version.is_none() && version_of(store, key).await?.has_changed_since(&before) {
        return Ok(Err(Mismatch::OldOwner));
    }
    parts.insert(0, format!("{}{count}\r\n", char::from(type_byte)).into());
    Ok(Ok(Resp::Encoded(parts)))
}

async fn version_of(store: &Store, key: &ValueKey) -> Result<ValueVersion, Resp> {
    Ok(store.read_after(None, key.clone(), false).await?.version)
}

/// `None` if the members need more memory than the owner gives a script.
async fn read_at_once(
    store: &Store,
    key: &ValueKey,
    op: &CollectionOp,
) -> Result<Option<StepOutcome>, Resp> {
    let parts = vec![PlanPart::Step(ValueStep::new(key.clone(), op.clone().into()))];
    let results = run_parts_at_owner(store, std::slice::from_ref(key), parts, Vec::new()).await?;
    Ok(match results.unwrap_or_default().pop() {
        Some(PartResult::Step(outcome)) if outcome.status != StepStatus::TooLong => Some(outcome),
        _ => None,
    })
}
