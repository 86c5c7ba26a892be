//! The exit monitor's own process. It shuts sockets down only when the kernel shows that the node is exiting: a paused
//! node may still have leases, and must not look dead. After any error, it just closes its duplicates.
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, retry_on_intr};

use super::{MemorySize, shut_down};
use orbweb_runtime::descriptors;

/// How often the node is checked. Linux has no event for the start of an exit, only for its end.
const CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 25_000_000 };

/// Monitors the node at the other end of `channel`, until it exits or closes the channel.
pub fn run(channel: impl AsFd) -> io::Result<()> {
    let mut monitor = Monitor::default();
    while monitor.step(&channel)? {}
    Ok(())
}

#[derive(Default)]
pub(super) struct Monitor {
    statm: Option<File>,
    /// The listener is the first. So a peer whose connection is closed finds the port closed, too.
    pub(super) sockets: Vec<OwnedFd>,
}

impl Monitor {
    /// Waits for an event or the next check. Returns whether to continue.
    pub(super) fn step(&mut self, channel: &impl AsFd) -> io::Result<bool> {
        // Even without flags, `poll` reports a socket that was reset or shut down.
        let sockets = self.sockets.iter().map(|socket| PollFd::new(socket, PollFlags::empty()));
        let mut polled: Vec<_> = sockets.chain([PollFd::new(channel, PollFlags::IN)]).collect();
        retry_on_intr(|| poll(&mut polled, Some(&CHECK_INTERVAL)))?;
        let events: Vec<_> = polled.iter().map(PollFd::revents).collect();
        let mut events = events.into_iter();
        self.sockets.retain(|_| events.next().is_some_and(|it| it.is_empty()));
        let of_channel = events.next().expect("the channel is the last");
        if of_channel.contains(PollFlags::IN) {
            let mut received = descriptors::receive(channel)?.into_iter();
            self.statm = self.statm.take().or_else(|| received.next().map(File::from));
            self.sockets.extend(received);
        }
        if self.is_node_exiting()? {
            for socket in &self.sockets {
                shut_down(socket);
            }
            return Ok(false);
        }
        Ok(of_channel.difference(PollFlags::IN).is_empty())
    }

    fn is_node_exiting(&self) -> io::Result<bool> {
        match self.statm.as_ref().map(MemorySize::read) {
            None => Ok(false),
            Some(Err(error)) if Errno::from_io_error(&error) == Some(Errno::SRCH) => Ok(true),
            Some(size) => Ok(size?.mapped_bytes == 0),
        }
    }
}
