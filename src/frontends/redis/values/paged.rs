//! Replies that need several pages of members. Each page is encoded when it arrives, so no step is long. All pages are
//! from one version of the collection, which its owner keeps meanwhile.
use bytes::BytesMut;

use super::{ConflictRetry, ReplyKind};
use crate::context::RedisContext;
use crate::errors::NO_MEMORY_FOR_REPLY;
use crate::resp::{Resp, RespVersion};
use orbweb_ports::yield_if_due;
use orbweb_protocol::collection::CollectionOp;
use orbweb_protocol::value::ValueKey;
use orbweb_runtime::memory::MemoryCategory;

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
        if let Some(reply) = read_pages(context, key, op, reply_kind, version).await? {
            return Ok(reply);
        }
        retry.backoff().await?;
    }
}

/// `None` if the owner has lost the version between two pages, as in a failover.
async fn read_pages(
    context: &RedisContext,
    key: &ValueKey,
    op: &CollectionOp,
    reply_kind: &ReplyKind,
    resp_version: RespVersion,
) -> Result<Option<Resp>, Resp> {
    let store = &context.store;
    let reader = rand::random();
    let (mut page, first_version) = store.read_members(key, op, reader).await?;

    let mut memory = context.memory.tracker(MemoryCategory::Ports);
    let mut parts = Vec::new();
    let mut count = 0;
    let type_byte = loop {
        let next = page.rest().map(|rest| store.read_members(key, rest, reader));
        let reply = reply_kind.build(std::iter::once(page));
        let mut part = BytesMut::new();
        let Some((type_byte, items)) = reply.write_items(resp_version, &mut part) else {
            return Ok(Some(reply));
        };
        count += items;
        memory.try_add(part.len()).then_some(()).ok_or(NO_MEMORY_FOR_REPLY)?;
        parts.push(part.freeze());
        yield_if_due().await;

        let Some(next) = next else { break type_byte };
        page = match next.await? {
            (page, version) if version == first_version => page,
            _ => return Ok(None),
        };
    };

    parts.insert(0, format!("{}{count}\r\n", char::from(type_byte)).into());
    Ok(Some(Resp::Encoded(parts)))
}
