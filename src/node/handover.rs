//! Passes the sockets for application processes from one process of the node to the next. They arrive by systemd's
//! protocol (`$LISTEN_FDS`), from its file descriptor store or from a process that has replaced itself with this one.
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::process::Command;
use std::sync::OnceLock;

use listenfd::ListenFd;
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};
use socket2::Socket;

use super::systemd::SystemdNotifier;
use orbweb_config::{Config, PortAddress};
use orbweb_ports::Handover;

/// The name of each listening socket in `$LISTEN_FDNAMES`. Other releases rely on it.
const LISTENER: &str = "orbweb-listener";
/// The name of the descriptor that holds the open connections. Other releases rely on it.
const CONNECTIONS: &str = "orbweb-connections";

/// Descriptors belong to the process, so it has one handover. Only `orbweb serve` sets it.
static HANDOVER: OnceLock<Handover> = OnceLock::new();

/// The descriptors that this process was started with.
pub struct InheritedSockets {
    descriptors: ListenFd,
    names: String,
}

impl InheritedSockets {
    /// Changes the environment, so it must run before any thread resolves names.
    pub fn from_env() -> Self {
        let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
        Self { descriptors: ListenFd::from_env(), names }
    }

    /// Takes over the sockets that the configuration still has, before the node binds any address.
    pub(super) fn take_over(mut self, config: &Config) -> Handover {
        let gatewayworker = &config.gatewayworker;
        let workers = gatewayworker.listen.map(|_| PortAddress::Tcp(gatewayworker.workers_listen));
        let ports = config.ports.enabled().map(|(_, address)| address.clone());
        let handover = HANDOVER.get_or_init(|| Handover::new(ports.chain(workers)));
        let (mut listeners, mut connections) = (0, 0);
        for (index, name) in self.names.split(':').enumerate() {
            let result = match name {
                LISTENER => take_listener(&mut self.descriptors, index).map(|socket| {
                    if let Some(socket) = socket {
                        handover.inherit_listener(socket);
                        listeners += 1;
                    }
                }),
                CONNECTIONS => self.descriptors.take_unix_datagram(index).and_then(|queue| {
                    connections += queue.map_or(Ok(0), |it| handover.inherit_connections(&it))?;
                    Ok(())
                }),
                _ => Ok(()),
            };
            log_failure(result);
        }
        if listeners > 0 {
            tracing::info!(listeners, connections, "sockets.inherited");
        }
        handover.clone()
    }
}

fn take_listener(descriptors: &mut ListenFd, index: usize) -> io::Result<Option<Socket>> {
    match descriptors.take_tcp_listener(index) {
        Ok(listener) => Ok(listener.map(Socket::from)),
        Err(_) => Ok(descriptors.take_unix_listener(index)?.map(Socket::from)),
    }
}

/// The handover of this process. In a dry run, a test or a simulation, it keeps no socket.
pub(super) fn current() -> Handover {
    HANDOVER.get().cloned().unwrap_or_default()
}

/// Gives systemd the listening sockets of a node that has started, so that they also outlive a crash.
pub(super) async fn store_listeners(handover: &Handover, systemd: &SystemdNotifier) {
    let result = async {
        let listeners = handover.listeners()?;
        if !listeners.is_empty() {
            systemd.remove_stored(CONNECTIONS).await;
            systemd.store(LISTENER, &listeners).await?;
        }
        Ok(())
    };
    log_failure(result.await);
}

/// Gives systemd the connections of a node that has left.
pub(super) async fn store_connections(handover: &Handover, systemd: &SystemdNotifier) {
    let result = async {
        match handover.take_suspended()? {
            Some(queue) => systemd.store(CONNECTIONS, &[queue]).await,
            None => Ok(()),
        }
    };
    log_failure(result.await);
}

/// Lets the sockets close with their ports, because no process will take them over.
pub(super) async fn release(handover: &Handover, systemd: &SystemdNotifier) {
    if handover.keeps_listeners() {
        systemd.remove_stored(LISTENER).await;
    }
    handover.release();
}

/// Lets `command` inherit the sockets. The returned descriptors must stay open until it starts.
pub(super) fn pass_to(command: &mut Command, handover: &Handover) -> io::Result<Vec<OwnedFd>> {
    let mut descriptors = handover.listeners()?;
    let mut names = vec![LISTENER; descriptors.len()];
    log_failure(handover.take_suspended().map(|queue| {
        if let Some(queue) = queue {
            descriptors.push(queue);
            names.push(CONNECTIONS);
        }
    }));
    let descriptors = duplicate_consecutively(&descriptors)?;
    for descriptor in &descriptors {
        fcntl_setfd(descriptor, FdFlags::empty())?;
    }
    if let Some(first) = descriptors.first() {
        command.envs([
            ("LISTEN_PID", std::process::id().to_string()),
            ("LISTEN_FDS", descriptors.len().to_string()),
            ("LISTEN_FDS_FIRST_FD", first.as_raw_fd().to_string()),
            ("LISTEN_FDNAMES", names.join(":")),
        ]);
    }
    Ok(descriptors)
}

/// Duplicates the descriptors to the first run of free numbers that is long enough.
fn duplicate_consecutively(descriptors: &[OwnedFd]) -> io::Result<Vec<OwnedFd>> {
    let (mut copies, mut next) = (Vec::new(), 3);
    while let Some(descriptor) = descriptors.get(copies.len()) {
        let copy = fcntl_dupfd_cloexec(descriptor, next)?;
        match copy.as_raw_fd() {
            number if number == next => {
                copies.push(copy);
                next += 1;
            }
            number => (copies, next) = (Vec::new(), number),
        }
    }
    Ok(copies)
}

/// The node works without the handover. Its clients are then disconnected in a restart.
fn log_failure(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(%error, "sockets.not_kept");
    }
}
