//! Commands of one client that wait: it must read its answers first, or it has sent many at once, perhaps behind one
//! about which a backend is asked. Meanwhile the node reads no more from its socket, so a client of WebSocket has no more
//! waiting than one read brings. Commands by post come all the same.
use crate::protocol::client::{Commands, Format};

/// Bytes of commands that may wait for one client. One read brings 5 MiB at most, unpacked. All of them count as
/// memory, and when that is scarce, the node parts with the client that has made others wait for longest.
pub(super) const DEFERRED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Bytes of commands that a session keeps behind one that waits for a backend. Each answer moves them, so further ones
/// stay in [`DeferredCommands`] meanwhile.
pub(super) const HOOK_QUEUE_BYTES: usize = 64 * 1024;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct DeferredCommands(Option<Box<CommandBuffer>>);

/// At least one command.
#[derive(Debug, Default)]
struct CommandBuffer {
    commands: Vec<u8>,
    /// Bytes that are carried out.
    consumed: usize,
}

impl DeferredCommands {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Bytes of memory.
    pub(super) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |it| it.commands.capacity())
    }

    /// The commands that wait, in their order.
    pub(super) fn pending(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |it| &it.commands[it.consumed..])
    }

    /// Adds one or more commands behind the others; false = there are too many.
    pub(super) fn push(&mut self, commands: &[u8], format: Format) -> bool {
        let it = self.0.get_or_insert_default();
        if it.consumed > it.commands.len() / 2 {
            // A client that sends by post may always have some that wait.
            it.commands.drain(..it.consumed);
            it.consumed = 0;
        }
        append(&mut it.commands, commands, format);
        it.commands.len() - it.consumed <= DEFERRED_BYTES_MAX
    }

    /// Adds commands before the others.
    pub(super) fn push_front(&mut self, commands: &[u8], format: Format) -> bool {
        let others = std::mem::take(self);
        let all = &mut self.0.get_or_insert_default().commands;
        append(all, commands, format);
        all.extend_from_slice(others.pending());
        all.len() <= DEFERRED_BYTES_MAX
    }

    /// Notes that so many bytes more are carried out.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.0.take_if(|it| {
            it.consumed += bytes;
            it.consumed >= it.commands.len()
        });
    }
}

/// Adds commands to others, so that they can be told apart.
pub(super) fn append(buffer: &mut Vec<u8>, commands: &[u8], format: Format) {
    buffer.extend_from_slice(commands);
    if format == Format::Json && !commands.ends_with(b"\n") {
        buffer.push(b'\n');
    }
}

/// The end of the commands of a frame that a session keeps at once: whole ones from `start` on, and at least one.
/// `stream` has read the first.
pub(super) fn batch_end(frame: &[u8], start: usize, mut stream: Commands<'_>) -> usize {
    if frame.len() - start <= HOOK_QUEUE_BYTES {
        return frame.len();
    }
    let mut end = stream.byte_offset();
    while stream.next().is_some() {
        if stream.byte_offset() - start > HOOK_QUEUE_BYTES {
            return end;
        }
        end = stream.byte_offset();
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
