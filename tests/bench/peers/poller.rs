//! A level-triggered epoll wrapper. A numeric token identifies each socket.
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use anyhow::Result;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

/// How many ready sockets are reported at once.
const EVENTS_MAX: usize = 256;

/// A readiness event for one socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ready {
    pub(crate) token: usize,
    pub(crate) readable: bool,
    pub(crate) writable: bool,
}

/// A set of sockets that are polled for readiness.
pub(crate) struct Poller {
    epoll: OwnedFd,
    ready: Vec<Ready>,
}

impl Poller {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self { epoll: epoll::create(CreateFlags::CLOEXEC)?, ready: Vec::new() })
    }

    /// Registers a socket for read readiness.
    pub(crate) fn add(&self, socket: impl AsFd, token: usize) -> Result<()> {
        Ok(epoll::add(&self.epoll, socket, EventData::new_u64(token as u64), EventFlags::IN)?)
    }

    /// Enables or disables write readiness events for a socket.
    pub(crate) fn set_write_interest(
        &self,
        socket: impl AsFd,
        token: usize,
        enabled: bool,
    ) -> Result<()> {
        let flags = if enabled { EventFlags::IN | EventFlags::OUT } else { EventFlags::IN };
        Ok(epoll::modify(&self.epoll, socket, EventData::new_u64(token as u64), flags)?)
    }

    pub(crate) fn remove(&self, socket: impl AsFd) -> Result<()> {
        Ok(epoll::delete(&self.epoll, socket)?)
    }

    /// Waits until a socket is ready or the timeout, if any, expires. The timeout has microsecond precision. With
    /// millisecond precision, the generator would publish in bursts, and they would be larger when fewer responses wake
    /// it. Each system would then get a different workload.
    pub(crate) fn wait(&mut self, timeout: Option<Duration>) -> Result<&[Ready]> {
        let timeout = timeout.map(|timeout| Timespec {
            tv_sec: timeout.as_secs() as i64,
            tv_nsec: i64::from(timeout.subsec_nanos()),
        });
        let mut events = [MaybeUninit::<Event>::uninit(); EVENTS_MAX];
        self.ready.clear();
        // `epoll` counts milliseconds before Linux 5.11, so `poll` does the waiting.
        let waited = poll(&mut [PollFd::new(&self.epoll, PollFlags::IN)], timeout.as_ref());
        let no_wait = Timespec::default();
        match waited.and_then(|_| epoll::wait(&self.epoll, &mut events[..], Some(&no_wait))) {
            Ok((events, _)) => self.ready.extend(events.iter().map(ready)),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(&self.ready)
    }
}

fn ready(event: &Event) -> Ready {
    let (flags, data) = (event.flags, event.data);
    Ready {
        token: data.u64() as usize,
        // The next read detects a hang-up or an error.
        readable: flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR),
        writable: flags.contains(EventFlags::OUT),
    }
}
