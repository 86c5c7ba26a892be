//! Finds the readable PHP connections, at a cost that doesn't depend on the number of idle ones. It polls the OS
//! directly, because the runtime learns of new bytes only between turns.
use crate::stream::Stream;

/// The set of PHP connections to poll for readability.
#[derive(Default)]
pub(super) struct Readiness {
    poller: system::Poller,
    /// Whether there was a connection that the OS doesn't know.
    is_in_memory: bool,
}

impl Readiness {
    /// Starts polling the socket of a connection.
    pub(super) fn register(&mut self, connection: u64, socket: &Stream) {
        match socket.tcp() {
            Some(tcp) => self.poller.add(connection, tcp),
            None => self.is_in_memory = true,
        }
    }

    /// Stops polling the socket of a connection. A closed socket would otherwise be readable forever.
    pub(super) fn deregister(&self, socket: &Stream) {
        if let Some(tcp) = socket.tcp() {
            self.poller.remove(tcp);
        }
    }

    /// The readable connections, in the order in which they connected. `None` if the OS can't tell, so that any may be
    /// readable. `limit` is the total number of connections.
    pub(super) fn readable(&mut self, limit: usize) -> Option<Vec<u64>> {
        if self.is_in_memory {
            return None;
        }
        let mut connections = self.poller.ready(limit)?;
        connections.sort_unstable();
        Some(connections)
    }
}

#[cfg(target_os = "linux")]
mod system {
    use std::os::fd::OwnedFd;

    use rustix::buffer::spare_capacity;
    use rustix::event::Timespec;
    use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
    use rustix::io::Errno;
    use tokio::net::TcpStream;

    pub(super) struct Poller {
        /// `None` if a system call has failed.
        epoll: Option<OwnedFd>,
        events: Vec<Event>,
    }

    impl Default for Poller {
        fn default() -> Self {
            Self {
                epoll: epoll::create(CreateFlags::CLOEXEC).inspect_err(warn).ok(),
                events: Vec::new(),
            }
        }
    }

    impl Poller {
        pub(super) fn add(&mut self, connection: u64, socket: &TcpStream) {
            let Some(epoll) = &self.epoll else { return };
            if let Err(error) =
                epoll::add(epoll, socket, EventData::new_u64(connection), EventFlags::IN)
            {
                warn(&error);
                self.epoll = None;
            }
        }

        pub(super) fn remove(&self, socket: &TcpStream) {
            if let Some(epoll) = &self.epoll {
                // An error means that the socket is already deregistered.
                let _closed = epoll::delete(epoll, socket);
            }
        }

        pub(super) fn ready(&mut self, limit: usize) -> Option<Vec<u64>> {
            let epoll = self.epoll.as_ref()?;
            self.events.clear();
            self.events.reserve(limit.max(1));
            let no_wait = Timespec::default();
            match epoll::wait(epoll, spare_capacity(&mut self.events), Some(&no_wait)) {
                Ok(_) => Some(self.events.iter().map(|event| event.data.u64()).collect()),
                Err(Errno::INTR) => None,
                Err(error) => {
                    warn(&error);
                    self.epoll = None;
                    None
                }
            }
        }
    }

    fn warn(error: &Errno) {
        tracing::warn!(%error, "gatewayworker.poll_failed");
    }
}

/// Other operating systems are only for development. There, all connections are read.
#[cfg(not(target_os = "linux"))]
mod system {
    use tokio::net::TcpStream;

    #[derive(Default)]
    pub(super) struct Poller;

    impl Poller {
        pub(super) fn add(&mut self, _connection: u64, _socket: &TcpStream) {}

        pub(super) fn remove(&self, _socket: &TcpStream) {}

        pub(super) fn ready(&mut self, _limit: usize) -> Option<Vec<u64>> {
            None
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::io::Write as _;
    use std::net::{Ipv4Addr, TcpListener};

    use super::*;

    #[tokio::test]
    async fn only_readable_connections_are_listed() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a port");
        let address = listener.local_addr().expect("an address");
        let mut readiness = Readiness::default();
        let mut connections: Vec<_> = (0..4)
            .map(|connection| {
                let local = std::net::TcpStream::connect(address).expect("connected");
                local.set_nonblocking(true).expect("set");
                let local =
                    Stream::Plain(tokio::net::TcpStream::from_std(local).expect("a runtime"));
                readiness.register(connection, &local);
                (local, Some(listener.accept().expect("accepted").0))
            })
            .collect();
        assert_eq!(readiness.readable(4), Some(vec![]));
        if let (_, Some(remote)) = &mut connections[3] {
            remote.write_all(b"x").expect("written");
        }
        connections[1].1 = None;
        assert_eq!(readiness.readable(4), Some(vec![1, 3]), "EOF counts as readable");
        readiness.deregister(&connections[1].0);
        assert_eq!(readiness.readable(4), Some(vec![3]));
    }
}
