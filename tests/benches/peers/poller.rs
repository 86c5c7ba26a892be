//! Readiness of many sockets: epoll, level-triggered, by number.
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use anyhow::Result;
use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::Errno;

/// How many ready sockets are reported at once.
const EVENTS_MAX: usize = 256;

/// A socket that can be read or written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Ready {
    pub(crate) token: usize,
    pub(crate) readable: bool,
    pub(crate) writable: bool,
}

/// The sockets that are watched.
pub(crate) struct Poller {
    epoll: OwnedFd,
    ready: Vec<Ready>,
}

impl Poller {
    pub(crate) fn new() -> Result<Self> {
        Ok(Self { epoll: epoll::create(CreateFlags::CLOEXEC)?, ready: Vec::new() })
    }

    /// Watches a socket for something to read.
    pub(crate) fn add(&self, socket: impl AsFd, token: usize) -> Result<()> {
        Ok(epoll::add(&self.epoll, socket, EventData::new_u64(token as u64), EventFlags::IN)?)
    }

    /// Watches a socket for room to write, too, or no longer.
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

    /// Waits until something is ready, this long at most; for ever without a limit. The limit is exact to the
    /// microsecond. With milliseconds, publications would leave in bursts, and these would be larger when
    /// fewer answers wake the generator. Then each system would have other work.
    pub(crate) fn wait(&mut self, timeout: Option<Duration>) -> Result<&[Ready]> {
        let timeout = timeout.map(|timeout| Timespec {
            tv_sec: timeout.as_secs() as i64,
            tv_nsec: i64::from(timeout.subsec_nanos()),
        });
        let mut events = [MaybeUninit::<Event>::uninit(); EVENTS_MAX];
        self.ready.clear();
        match epoll::wait(&self.epoll, &mut events[..], timeout.as_ref()) {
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
        // An end or an error is found when the socket is read.
        readable: flags.intersects(EventFlags::IN | EventFlags::HUP | EventFlags::ERR),
        writable: flags.contains(EventFlags::OUT),
    }
}
