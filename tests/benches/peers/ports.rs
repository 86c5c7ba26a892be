//! Ports for servers that must be told theirs.
use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::{Context as _, Result};

/// Below the ports that Linux gives to outgoing connections. The generator makes many of those.
const RANGE: std::ops::Range<u16> = 15_000..30_000;

thread_local! {
    static NEXT: Cell<u16> = Cell::new(rand::random_range(RANGE));
}

/// A port on which no program listens, by TCP or UDP, and that wasn't given before. Another program can still
/// take it before the server does. Then the caller must try again with other ports.
pub(crate) fn free() -> Result<SocketAddr> {
    let mut candidates = RANGE.map(|_| {
        let port = NEXT.get();
        NEXT.set(if port + 1 < RANGE.end { port + 1 } else { RANGE.start });
        SocketAddr::from((Ipv4Addr::LOCALHOST, port))
    });
    candidates
        .find(|address| TcpListener::bind(address).is_ok() && UdpSocket::bind(address).is_ok())
        .context("no free port on 127.0.0.1")
}
