//! The deferred commands of one client. Commands are deferred if the client must read its replies first, or has sent
//! many at once, possibly after one that waits for a backend hook. Meanwhile the node stops reading from the socket, so
//! a WebSocket client has at most one read's worth deferred. Commands from the emulation endpoint still arrive.
use orbweb_centrifuge::{Commands, Format};

/// Maximum bytes of deferred commands for one client. One read yields at most 5 MiB after decompression. All of it is
/// charged to the memory budget; when that runs out, the node disconnects the client whose input has been buffered
/// longest.
pub(super) const DEFERRED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Bytes of commands that a session queues behind one that waits for a backend. Each hook response moves them in
/// memory, so the rest stays in [`DeferredCommands`].
pub(super) const HOOK_QUEUE_BYTES: usize = 64 * 1024;

/// A queue of encoded commands. It allocates nothing while it is empty.
#[derive(Debug, Default)]
pub(super) struct DeferredCommands(Option<Box<CommandBuffer>>);

/// Has at least one command.
#[derive(Debug, Default)]
struct CommandBuffer {
    commands: Vec<u8>,
    /// Bytes that have been processed.
    consumed: usize,
}

impl DeferredCommands {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// The allocated memory in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |it| it.commands.capacity())
    }

    /// The pending commands, in order.
    pub(super) fn pending(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |it| &it.commands[it.consumed..])
    }

    /// Appends one or more commands. Returns false if the queue is over its limit.
    pub(super) fn push(&mut self, commands: &[u8], format: Format) -> bool {
        let it = self.0.get_or_insert_default();
        if it.consumed > it.commands.len() / 2 {
            // Compact, because the queue of a client that uses the emulation endpoint may never become empty.
            it.commands.drain(..it.consumed);
            it.consumed = 0;
        }
        append(&mut it.commands, commands, format);
        it.commands.len() - it.consumed <= DEFERRED_BYTES_MAX
    }

    /// Inserts commands at the front.
    pub(super) fn push_front(&mut self, commands: &[u8], format: Format) -> bool {
        let others = std::mem::take(self);
        let all = &mut self.0.get_or_insert_default().commands;
        append(all, commands, format);
        all.extend_from_slice(others.pending());
        all.len() <= DEFERRED_BYTES_MAX
    }

    /// Marks this many more bytes as processed.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.0.take_if(|it| {
            it.consumed += bytes;
            it.consumed >= it.commands.len()
        });
    }
}

/// Appends commands to a buffer, with a delimiter if the format needs one.
pub(super) fn append(buffer: &mut Vec<u8>, commands: &[u8], format: Format) {
    buffer.extend_from_slice(commands);
    if format == Format::Json && !commands.ends_with(b"\n") {
        buffer.push(b'\n');
    }
}

/// The end offset of the commands in a frame that a session queues in one batch: only complete commands from the given
/// start offset, and at least one. `parser` has already read the first.
pub(super) fn batch_end(frame: &[u8], start: usize, mut parser: Commands<'_>) -> usize {
    if frame.len() - start <= HOOK_QUEUE_BYTES {
        return frame.len();
    }
    let mut end = parser.byte_offset();
    while parser.next().is_some() {
        if parser.byte_offset() - start > HOOK_QUEUE_BYTES {
            return end;
        }
        end = parser.byte_offset();
    }
    frame.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_keep_their_order_and_free_their_memory() {
        let mut deferred = DeferredCommands::default();
        assert!(deferred.push(b"{2}", Format::Json) && deferred.push(b"{3}", Format::Json));
        assert!(deferred.push_front(b"{1}", Format::Json));
        assert_eq!(deferred.pending(), b"{1}\n{2}\n{3}\n");
        deferred.consume(4);
        assert_eq!(deferred.pending(), b"{2}\n{3}\n");
        assert!(deferred.push_front(b"{0}", Format::Json));
        assert_eq!(deferred.pending(), b"{0}\n{2}\n{3}\n");
        deferred.consume(12);
        assert!(deferred.is_empty() && deferred.bytes() == 0);
        assert!(!deferred.push(&vec![0; DEFERRED_BYTES_MAX + 1], Format::Protobuf));
    }

    #[test]
    fn a_queue_that_never_empties_does_not_grow() {
        let mut deferred = DeferredCommands::default();
        assert!(deferred.push(b"{0}", Format::Json));
        for _ in 0..10_000 {
            assert!(deferred.push(b"{1}", Format::Json));
            deferred.consume(4);
        }
        assert_eq!(deferred.pending(), b"{1}\n");
        assert!(deferred.bytes() < 100, "{} bytes", deferred.bytes());
    }
}
