//! Finds free ports for servers that need an explicit port.
use std::cell::Cell;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::{Context as _, Result};

/// Below Linux's ephemeral port range, because the generator opens many outgoing connections.
const RANGE: std::ops::Range<u16> = 15_000..30_000;

thread_local! {
    static NEXT: Cell<u16> = Cell::new(rand::random_range(RANGE));
}

/// Returns an address whose port is free for TCP and UDP and wasn't returned before. Another program can still take it
/// before the server binds it. The caller must then retry with other ports.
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
