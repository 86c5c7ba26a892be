//! Writes replies within the node's memory. If there is none to encode a large reply, a read fails. The reply to a write
//! may be the only copy of its data, so it is sent part by part instead.
use std::sync::atomic::{AtomicU64, Ordering};

use super::errors::{NO_MEMORY_FOR_REPLY, is_reply_refused};
use super::resp::{Resp, RespVersion};
use orbweb_ports::{BufferedSocket, ConnectionError, yield_if_due};
use orbweb_runtime::memory::{MemoryBudget, MemoryCategory, MemoryTracker};
use orbweb_runtime::offload::offload;

/// A larger reply needs its memory before it is encoded.
const SMALL_REPLY_BYTES_MAX: usize = 64 << 10;
/// Encoding a larger reply would delay the other tasks of the thread, which may include the node's heartbeats.
const INLINE_REPLY_BYTES_MAX: usize = 16 << 20;
/// Writes wait while the overdraft is above this fraction of `memory_max`.
const OVERDRAFT_DIVISOR: u64 = 8;

/// The replies that a node holds although its memory budget has no room for them.
#[derive(Debug)]
pub(super) struct Overdraft {
    memory: MemoryBudget,
    bytes: AtomicU64,
}

/// The share of one reply in an [`Overdraft`]. Dropping it releases the bytes.
struct Debit<'a> {
    overdraft: &'a Overdraft,
    memory: MemoryTracker,
}

impl Overdraft {
    pub(super) fn new(memory: MemoryBudget) -> Self {
        Self { memory, bytes: AtomicU64::new(0) }
    }

    /// Whether writes must wait, because their replies could add to it.
    pub(super) fn is_exceeded(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.memory.max() / OVERDRAFT_DIVISOR
    }

    fn debit(&self, bytes: usize) -> Debit<'_> {
        let mut memory = self.memory.tracker(MemoryCategory::Ports);
        memory.add(bytes);
        self.bytes.fetch_add(memory.bytes(), Ordering::Relaxed);
        Debit { overdraft: self, memory }
    }
}

impl Drop for Debit<'_> {
    fn drop(&mut self) {
        self.overdraft.bytes.fetch_sub(self.memory.bytes(), Ordering::Relaxed);
    }
}

/// Appends a reply to the output. If the node has no memory for that, it uses the `overdraft`, or else appends an error.
/// Returns whether the client gets an error in place of the data that it has asked for.
pub(super) async fn write_reply(
    reply: Resp,
    version: RespVersion,
    overdraft: Option<&Overdraft>,
    socket: &mut BufferedSocket,
) -> Result<bool, ConnectionError> {
    let is_refused = is_reply_refused(&reply);
    let bytes = reply.encoded_size();
    // The size is an estimate.
    let has_memory =
        bytes <= SMALL_REPLY_BYTES_MAX || socket.try_reserve_output(bytes + bytes / 64);

    if has_memory && bytes <= INLINE_REPLY_BYTES_MAX {
        reply.write(version, &mut socket.output);
    } else if has_memory {
        Box::pin(encode_on_other_thread(reply, version, socket)).await;
    } else if let Some(overdraft) = overdraft {
        let _debit = overdraft.debit(bytes);
        Box::pin(send_in_parts(reply, version, socket)).await?;
    } else {
        NO_MEMORY_FOR_REPLY.write(version, &mut socket.output);
        return Ok(true);
    }
    Ok(is_refused)
}

async fn encode_on_other_thread(reply: Resp, version: RespVersion, socket: &mut BufferedSocket) {
    let mut spare = socket.output.split_off(socket.output.len());
    let encode = move || {
        reply.write(version, &mut spare);
        spare
    };
    match offload(encode).await {
        Ok(encoded) => socket.output.unsplit(encoded),
        Err(_) => Resp::static_error("ERR the node couldn't encode the reply; see its log")
            .write(version, &mut socket.output),
    }
}

async fn send_in_parts(
    reply: Resp,
    version: RespVersion,
    socket: &mut BufferedSocket,
) -> Result<(), ConnectionError> {
    for part in reply.into_parts(version) {
        socket.write_through(&part).await?;
        yield_if_due().await;
    }
    Ok(())
}
