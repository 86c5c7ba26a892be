//! Passes the connections of PHP processes to the node's next process. A worker whose connection closes drops its
//! messages until it has reconnected, a second later. On an open connection, they wait in the socket.
use std::io;

use bytes::Bytes;
use socket2::SockRef;
use tokio::net::TcpStream;

use super::{EventLoop, EventLoopRef, commands, run_turn};
use crate::stream::Stream;

/// A connection, and the input that its next reader must handle first.
pub type SuspendedConnection = (std::net::TcpStream, Bytes);

impl EventLoop {
    /// Removes the connections that can continue elsewhere. A connection that is in the middle of an event can't.
    pub(super) fn suspend_php_connections(&mut self) -> Vec<SuspendedConnection> {
        let connections = &mut self.php_connections;
        let mut suspended = Vec::new();
        for id in connections.by_id.keys().copied().collect::<Vec<_>>() {
            let connection = &connections.by_id[&id];
            if !connection.eof
                && connection.output.bytes() == 0
                && let Some(tcp) = connection.output.socket.tcp()
                && let Ok(socket) = SockRef::from(tcp).try_clone()
            {
                suspended.push((socket.into(), connection.input_to_replay()));
                connections.remove(id, &mut self.writes);
            }
        }
        suspended
    }
}

/// Continues a connection of the previous process.
pub(crate) fn resume(
    event_loop: &EventLoopRef,
    (socket, input): SuspendedConnection,
) -> io::Result<()> {
    let from = socket.peer_addr()?;
    let id = commands::start(event_loop, Stream::Plain(TcpStream::from_std(socket)?), from);

    run_turn(event_loop, |event_loop| {
        let connections = &mut event_loop.php_connections;
        if let Some(connection) = connections.by_id.get_mut(&id) {
            connection.input.extend_from_slice(&input);
            // Without a secret key, a GatewayClient sends no hello.
            if connection.authenticated {
                connections.admit(id, &mut event_loop.writes);
            }
        }
        event_loop.process_input(id);
    });
    Ok(())
}
