//! The exit monitor: a child process that shuts down the liveness sockets as soon as its node dies. Linux frees the
//! memory of a process before it closes its sockets, so peers would otherwise detect the death of a large node later
//! than that of a small one. This file is the node's side. A node works without its monitor.
mod child;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::Shutdown;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use socket2::{SockRef, Socket};
use tokio::time::sleep;

use super::LOG;
pub use child::run;
use orbweb_runtime::descriptors;
use orbweb_runtime::tasks::lock;

/// A smaller node needs no monitor: Linux frees this much in about 30 ms.
const RESIDENT_BYTES_MIN: usize = 256 << 20;
/// How often the node checks its size and its monitor, and passes on new sockets.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a failure of the monitor doubles up to this.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(600);

static SOCKETS: Mutex<Sockets> = Mutex::new(Sockets { open: BTreeMap::new(), next_id: 0 });

/// Duplicates of the liveness sockets of this process.
struct Sockets {
    open: BTreeMap<u64, Socket>,
    next_id: u64,
}

/// Keeps a monitor running once this process is large. Dropping it stops the monitor.
#[derive(Debug)]
pub struct ExitMonitor {
    command: fn() -> Command,
    process: Option<MonitorProcess>,
}

impl ExitMonitor {
    /// `command` must start a program that calls [`run`].
    pub fn new(command: fn() -> Command) -> Self {
        Self { command, process: None }
    }

    /// Starts the monitor when it is needed, and again if it fails. Cancel safe.
    pub async fn maintain(&mut self) -> Infallible {
        // Without `/proc`, nothing shows that a process is exiting.
        let Ok(statm) = File::open("/proc/self/statm") else { return std::future::pending().await };
        let mut retry_delay = UPDATE_INTERVAL;
        loop {
            sleep(UPDATE_INTERVAL).await;
            if let Err(error) = self.update(&statm) {
                tracing::warn!(target: LOG, %error, "lifeline.monitor_failed");
                self.process = None;
                sleep(retry_delay).await;
                retry_delay = RETRY_DELAY_MAX.min(2 * retry_delay);
            }
        }
    }

    fn update(&mut self, statm: &File) -> io::Result<()> {
        if let Some(process) = &mut self.process {
            return process.send_new_sockets();
        }
        let is_standalone = lock(&SOCKETS).open.is_empty();
        if !is_standalone && MemorySize::read(statm)?.resident_bytes >= RESIDENT_BYTES_MIN {
            let process = self.process.insert(MonitorProcess::spawn((self.command)())?);
            descriptors::send(&process.channel, &[statm.as_fd()])?;
            process.send_new_sockets()?;
            tracing::info!(target: LOG, pid = process.child.id(), "lifeline.monitor_started");
        }
        Ok(())
    }
}

#[derive(Debug)]
struct MonitorProcess {
    child: Child,
    /// The monitor's standard input. It carries descriptors: first this process' `statm` file, then the sockets.
    channel: UnixStream,
    /// The monitor has the sockets with lower ids.
    next_id: u64,
}

impl MonitorProcess {
    fn spawn(mut command: Command) -> io::Result<Self> {
        let (channel, stdin) = UnixStream::pair()?;
        command.stdin(OwnedFd::from(stdin)).stdout(Stdio::null());
        Ok(Self { child: command.spawn()?, channel, next_id: 0 })
    }

    fn send_new_sockets(&mut self) -> io::Result<()> {
        if let Some(status) = self.child.try_wait()? {
            return Err(io::Error::other(format!("the process has ended ({status})")));
        }
        for (id, socket) in lock(&SOCKETS).open.range(self.next_id..) {
            match descriptors::send(&self.channel, &[socket.as_fd()]) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                result => result?,
            }
            self.next_id = id + 1;
        }
        Ok(())
    }
}

impl Drop for MonitorProcess {
    fn drop(&mut self) {
        // After a restart in place, nothing else would reap the child.
        let _ignored = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Shares a socket with the monitor. Dropping this shuts the socket down, because a duplicate would keep it open.
pub(super) struct MonitoredSocket(u64);

impl MonitoredSocket {
    /// `None` if the process has no descriptor left. Only the kernel then closes this socket.
    pub(super) fn new(socket: &impl AsFd) -> Option<Self> {
        let duplicate = SockRef::from(socket).try_clone().ok()?;
        let mut sockets = lock(&SOCKETS);
        let id = sockets.next_id;
        sockets.next_id += 1;
        sockets.open.insert(id, duplicate);
        Some(Self(id))
    }
}

impl Drop for MonitoredSocket {
    fn drop(&mut self) {
        let socket = lock(&SOCKETS).open.remove(&self.0);
        shut_down(&socket.expect("only this removes the socket"));
    }
}

/// Closes a connection, or makes a listener refuse connections, in all processes that have the socket.
fn shut_down(socket: &impl AsFd) {
    // This fails only if the connection is closed already.
    let _ignored = SockRef::from(socket).shutdown(Shutdown::Both);
}

/// The first two fields of `/proc/PID/statm`.
struct MemorySize {
    /// 0 from the moment when the process exits, before its memory is freed.
    mapped_bytes: usize,
    resident_bytes: usize,
}

impl MemorySize {
    fn read(statm: &File) -> io::Result<Self> {
        let mut buffer = [0; 64];
        let len = statm.read_at(&mut buffer, 0)?;
        let text = String::from_utf8_lossy(&buffer[..len]);
        let mut fields = text.split(' ');
        let mut next_bytes = || match fields.next().map(str::parse::<usize>) {
            Some(Ok(pages)) => Ok(pages.saturating_mul(rustix::param::page_size())),
            _ => Err(io::Error::other(format!("statm has an unknown format: {text:?}"))),
        };
        Ok(Self { mapped_bytes: next_bytes()?, resident_bytes: next_bytes()? })
    }
}
