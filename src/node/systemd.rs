//! Reports the node's state to systemd with the `sd_notify` protocol: one datagram per message, sent to the socket in
//! `$NOTIFY_SOCKET`. Without this variable, nothing is sent.
use std::ffi::{OsStr, OsString};
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
#[cfg(target_os = "linux")]
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::time::{ClockId, clock_gettime};
use tokio::io::Interest;
use tokio::net::UnixDatagram;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use crate::node::maintenance::service_status::ServiceStatus;
use orbweb_delivery::event::StateMachineStatus;

/// The send timeout, in case systemd is busy.
const NOTIFY_TIMEOUT: Duration = Duration::from_secs(1);
/// The interval between status checks while the node isn't ready.
const STARTUP_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between status checks once the node is ready.
const READY_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The number of keep-alive pings per watchdog timeout. One or two may be late.
const PINGS_PER_WATCHDOG_TIMEOUT: u32 = 4;

/// The connection to the service manager that started this process, if it expects notifications.
#[derive(Debug)]
pub(super) struct SystemdNotifier {
    socket: Option<UnixDatagram>,
    /// How long systemd waits for a keep-alive ping.
    watchdog_timeout: Option<Duration>,
    ready: AtomicBool,
}

impl SystemdNotifier {
    /// Connects to the socket that the environment specifies. Requires a Tokio runtime.
    pub(super) fn from_env(get_env: impl Fn(&str) -> Option<OsString>) -> Self {
        let socket = get_env("NOTIFY_SOCKET").filter(|name| !name.is_empty()).and_then(|name| {
            let socket = connect(&name);
            // The node works without the socket. But systemd may kill it, because it never receives `READY=1`.
            socket.inspect_err(|error| tracing::warn!(?name, %error, "service.unreachable")).ok()
        });
        Self {
            socket,
            watchdog_timeout: read_watchdog_timeout(get_env),
            ready: AtomicBool::new(false),
        }
    }

    /// Reports the node's state until the task is aborted.
    pub(super) async fn run(self: Arc<Self>, service_status: ServiceStatus) {
        if self.socket.is_some() {
            tokio::join!(
                self.report_status(&service_status),
                self.ping_watchdog(&service_status.engine)
            );
        }
    }

    /// Reports that the node is reloading its configuration while `work` runs.
    pub(super) async fn reload(&self, work: impl Future<Output = ()>) {
        // systemd doesn't support a reload before the service is ready.
        let ready = self.ready.load(Ordering::Relaxed);
        if ready {
            let now = clock_gettime(ClockId::Monotonic);
            let now_us = now.tv_sec * 1_000_000 + now.tv_nsec / 1_000;
            self.notify(&format!("RELOADING=1\nMONOTONIC_USEC={now_us}")).await;
        }
        work.await;
        if ready {
            self.notify("READY=1").await;
        }
    }

    /// Reports that the node is leaving.
    pub(super) async fn stopping(&self) {
        self.notify("STOPPING=1").await;
    }

    /// Whether a service manager has started this process.
    pub(super) fn is_connected(&self) -> bool {
        self.socket.is_some()
    }

    /// Adds descriptors to systemd's store, which passes them to the next process of the service. It ignores those
    /// that it already has, and closes all when the service is stopped.
    pub(super) async fn store(&self, name: &str, descriptors: &[OwnedFd]) -> io::Result<()> {
        let Some(socket) = &self.socket else { return Ok(()) };
        let message = format!("FDSTORE=1\nFDNAME={name}");
        let descriptors: Vec<_> = descriptors.iter().map(AsFd::as_fd).collect();
        let send = || {
            let mut space =
                vec![MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(descriptors.len()))];
            let mut control = SendAncillaryBuffer::new(&mut space);
            assert!(
                control.push(SendAncillaryMessage::ScmRights(&descriptors)),
                "the buffer fits them"
            );
            Ok(sendmsg(
                socket,
                &[IoSlice::new(message.as_bytes())],
                &mut control,
                SendFlags::empty(),
            )?)
        };
        timeout(NOTIFY_TIMEOUT, socket.async_io(Interest::WRITABLE, send)).await?.map(drop)
    }

    /// Removes the descriptors with this name from systemd's store.
    pub(super) async fn remove_stored(&self, name: &str) {
        self.notify(&format!("FDSTOREREMOVE=1\nFDNAME={name}")).await;
    }

    /// Reports readiness, and a human-readable status line.
    async fn report_status(&self, service_status: &ServiceStatus) {
        let (started_at, mut last_status) = (Instant::now(), String::new());
        loop {
            let (ready, status) = service_status.check().await;
            let becomes_ready = !self.ready.load(Ordering::Relaxed)
                && (ready || started_at.elapsed() >= service_status.startup_timeout());
            if becomes_ready || status != last_status {
                let prefix = if becomes_ready { "READY=1\n" } else { "" };
                let sent = self.notify(&format!("{prefix}STATUS={status}")).await;
                self.ready.fetch_or(becomes_ready && sent, Ordering::Relaxed);
                last_status = status;
            }
            sleep(if ready { READY_POLL_INTERVAL } else { STARTUP_POLL_INTERVAL }).await;
        }
    }

    /// Pings the watchdog as long as the engine makes progress.
    async fn ping_watchdog(&self, engine: &ArcSwap<StateMachineStatus>) {
        let Some(watchdog) = self.watchdog_timeout else { return };
        let mut ticker = interval(watchdog / PINGS_PER_WATCHDOG_TIMEOUT);
        ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut before = engine.load_full();
        loop {
            ticker.tick().await;
            // The engine publishes a new status several times per second.
            let now = engine.load_full();
            if !Arc::ptr_eq(&before, &now) {
                self.notify("WATCHDOG=1").await;
            }
            before = now;
        }
    }

    /// Sends a message. Returns whether it was sent.
    async fn notify(&self, message: &str) -> bool {
        let Some(socket) = &self.socket else { return false };
        let sent = timeout(NOTIFY_TIMEOUT, socket.send(message.as_bytes())).await;
        let error = match sent {
            Ok(Ok(_)) => return true,
            Ok(Err(error)) => error,
            Err(elapsed) => elapsed.into(),
        };
        tracing::debug!(message, %error, "service.not_told");
        false
    }
}

/// Parses the path of a socket or, on Linux only, an abstract name that starts with `@`.
pub(super) fn socket_address(name: &OsStr) -> io::Result<SocketAddr> {
    match name.as_bytes().strip_prefix(b"@") {
        #[cfg(target_os = "linux")]
        Some(name) => SocketAddr::from_abstract_name(name),
        _ => SocketAddr::from_pathname(name),
    }
}

fn connect(name: &OsStr) -> io::Result<UnixDatagram> {
    let address = socket_address(name)?;
    let socket = std::os::unix::net::UnixDatagram::unbound()?;
    socket.connect_addr(&address)?;
    socket.set_nonblocking(true)?;
    UnixDatagram::from_std(socket)
}

/// Returns the watchdog timeout for this process, or `None` if it isn't watched.
fn read_watchdog_timeout(get_env: impl Fn(&str) -> Option<OsString>) -> Option<Duration> {
    let number = |name| get_env(name)?.to_str()?.parse::<u64>().ok();
    // The variables may be meant for the parent process.
    if number("WATCHDOG_PID").is_some_and(|pid| pid != u64::from(std::process::id())) {
        return None;
    }
    let watchdog = Duration::from_micros(number("WATCHDOG_USEC")?);
    (watchdog >= Duration::from_millis(1)).then_some(watchdog)
}

#[cfg(test)]
mod tests;
