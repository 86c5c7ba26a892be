//! The socket through which `orbweb reload` requests a reload and gets its result. Its name has the process id, so the
//! command needs no address and no key from a configuration that has just changed, or is invalid.
use std::future::pending;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustix::process::geteuid;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::sleep;

use super::ReloadResult;
use crate::node::systemd::socket_address;
use orbweb_runtime::tasks;

/// An error such as too many open files would repeat at once.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Containers on the host's network share the names of sockets, and each has a process 1. So the name also has the PID
/// namespace.
fn address(pid: u32) -> io::Result<net::SocketAddr> {
    match std::fs::metadata("/proc/self/ns/pid") {
        Ok(namespace) => abstract_address(&format!("{}/{pid}", namespace.ino())),
        Err(_) => abstract_address(&pid.to_string()),
    }
}

fn abstract_address(process: &str) -> io::Result<net::SocketAddr> {
    // Only Linux has abstract names, which leave no file behind.
    if !cfg!(target_os = "linux") {
        return Err(io::ErrorKind::Unsupported.into());
    }
    socket_address(format!("@orbweb/{process}/reload").as_ref())
}

/// The node's end. Without a listener, the command fails, and SIGHUP still works.
pub(in crate::node) struct ReloadSocket(Option<UnixListener>);

impl ReloadSocket {
    pub(in crate::node) fn bind() -> Self {
        let bind = || {
            let listener = net::UnixListener::bind_addr(&address(std::process::id())?)?;
            listener.set_nonblocking(true)?;
            UnixListener::from_std(listener)
        };
        Self(bind().ok())
    }

    /// Waits for a caller who could also send this process a signal. Cancel-safe.
    pub(in crate::node) async fn accept(&self) -> UnixStream {
        let Some(listener) = &self.0 else { return pending().await };
        loop {
            match listener.accept().await {
                Ok((caller, _))
                    if caller
                        .peer_cred()
                        .is_ok_and(|peer| [0, geteuid().as_raw()].contains(&peer.uid())) =>
                {
                    return caller;
                }
                Ok(_) => {}
                Err(_) => sleep(ACCEPT_BACKOFF).await,
            }
        }
    }
}

/// Sends a caller its result.
pub(in crate::node) fn respond(mut caller: UnixStream, result: &ReloadResult) {
    let json = serde_json::to_vec(result).expect("strings always serialize");
    tasks::spawn_isolated(async move {
        let _gone = caller.write_all(&json).await;
    });
}

/// Makes the node with this process id reload its configuration.
pub async fn request_reload(pid: u32) -> anyhow::Result<ReloadResult> {
    let stream = address(pid).and_then(|address| net::UnixStream::connect_addr(&address));
    let stream = stream.with_context(|| {
        format!("process {pid} is no running node on Linux; SIGHUP reloads any node")
    })?;
    stream.set_nonblocking(true)?;
    let mut stream = UnixStream::from_std(stream)?;
    ensure!(
        stream.peer_cred()?.pid() == Some(pid.cast_signed()),
        "another process has the socket of process {pid}"
    );

    let mut json = Vec::new();
    stream.read_to_end(&mut json).await?;
    ensure!(
        !json.is_empty(),
        "the node has refused the request: run this as its user, or use `systemctl reload`"
    );
    Ok(serde_json::from_slice(&json)?)
}
