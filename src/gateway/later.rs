//! Commands of one client that wait: it must read its answers first, or it has sent many at once, perhaps behind one
//! about which a backend is asked. Meanwhile the node reads no more from its socket, so a client of WebSocket has no more
//! waiting than one read brings. Commands by post come all the same.
use crate::protocol::client::{Commands, Format};

/// Bytes of commands that may wait for one client. One read brings 5 MiB at most, unpacked. All of them count as
/// memory, and when that is scarce, the node parts with the client that has made others wait for longest.
pub(super) const LATER_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Bytes of commands that a session keeps behind one that waits for a backend. Each answer moves them, so further ones
/// stay in [`Later`] meanwhile.
pub(super) const BEHIND_BYTES: usize = 64 * 1024;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Later(Option<Box<WaitingCommands>>);

/// At least one command.
#[derive(Debug, Default)]
struct WaitingCommands {
    commands: Vec<u8>,
    /// Bytes that are carried out.
    done: usize,
}

impl Later {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Bytes of memory.
    pub(super) fn bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |it| it.commands.capacity())
    }

    /// The commands that wait, in their order.
    pub(super) fn waiting(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |it| &it.commands[it.done..])
    }

    /// Adds one or more commands behind the others; false = there are too many.
    pub(super) fn push(&mut self, commands: &[u8], format: Format) -> bool {
        let it = self.0.get_or_insert_default();
        if it.done > it.commands.len() / 2 {
            // A client that sends by post may always have some that wait.
            it.commands.drain(..it.done);
            it.done = 0;
        }
        append(&mut it.commands, commands, format);
        it.commands.len() - it.done <= LATER_BYTES_MAX
    }

    /// Adds commands before the others.
    pub(super) fn push_first(&mut self, commands: &[u8], format: Format) -> bool {
        let others = std::mem::take(self);
        let all = &mut self.0.get_or_insert_default().commands;
        append(all, commands, format);
        all.extend_from_slice(others.waiting());
        all.len() <= LATER_BYTES_MAX
    }

    /// Notes that so many bytes more are carried out.
    pub(super) fn pass(&mut self, bytes: usize) {
        self.0.take_if(|it| {
            it.done += bytes;
            it.done >= it.commands.len()
        });
    }
}

/// Adds commands to others, so that they can be told apart.
pub(super) fn append(kept: &mut Vec<u8>, commands: &[u8], format: Format) {
    kept.extend_from_slice(commands);
    if format == Format::Json && !commands.ends_with(b"\n") {
        kept.push(b'\n');
    }
}

/// The end of the commands of a frame that a session keeps at once: whole ones from `begun` on, and at least one.
/// `stream` has read the first.
pub(super) fn end_of_part(frame: &[u8], begun: usize, mut stream: Commands<'_>) -> usize {
    if frame.len() - begun <= BEHIND_BYTES {
        return frame.len();
    }
    let mut end = stream.byte_offset();
    while stream.next().is_some() {
        if stream.byte_offset() - begun > BEHIND_BYTES {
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
    fn commands_keep_their_order_and_leave_nothing() {
        let mut later = Later::default();
        assert!(later.push(b"{2}", Format::Json) && later.push(b"{3}", Format::Json));
        assert!(later.push_first(b"{1}", Format::Json));
        assert_eq!(later.waiting(), b"{1}\n{2}\n{3}\n");
        later.pass(4);
        assert_eq!(later.waiting(), b"{2}\n{3}\n");
        assert!(later.push_first(b"{0}", Format::Json));
        assert_eq!(later.waiting(), b"{0}\n{2}\n{3}\n");
        later.pass(12);
        assert!(later.is_empty() && later.bytes() == 0);
        assert!(!later.push(&vec![0; LATER_BYTES_MAX + 1], Format::Protobuf));
    }

    #[test]
    fn a_client_that_always_has_some_takes_no_more_memory_with_time() {
        let mut later = Later::default();
        assert!(later.push(b"{0}", Format::Json));
        for _ in 0..10_000 {
            assert!(later.push(b"{1}", Format::Json));
            later.pass(4);
        }
        assert_eq!(later.waiting(), b"{1}\n");
        assert!(later.bytes() < 100, "{} bytes", later.bytes());
    }
}
