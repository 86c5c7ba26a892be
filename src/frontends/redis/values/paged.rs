//! Replies that need several pages of members. Each page is encoded when it arrives, so no step is long.
use bytes::BytesMut;

use super::ReplyKind;
use crate::errors::NO_MEMORY_FOR_REPLY;
use crate::resp::{Resp, RespVersion};
use orbweb_client::store::Store;
use orbweb_ports::yield_if_due;
use orbweb_protocol::value::{StepOutcome, ValueKey};
use orbweb_runtime::memory::MemoryTracker;

/// Reads the pages that follow the `first` one, and returns the reply for all of them.
pub(crate) async fn read_pages(
    store: &Store,
    key: &ValueKey,
    reply_kind: &ReplyKind,
    first: StepOutcome,
    version: RespVersion,
    mut memory: MemoryTracker,
) -> Result<Resp, Resp> {
    let (mut page, mut parts, mut count) = (first, Vec::new(), 0);
    loop {
        let next = store.continue_step(key, &page);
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
