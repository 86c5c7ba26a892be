//! Minimal blocking clients, one for each protocol that a node speaks.
pub(crate) mod centrifuge;
pub(crate) mod gatewayworker;
pub(crate) mod http;
pub(crate) mod pusher;
pub(crate) mod redis;
pub(crate) mod websocket;
pub(crate) mod workerman;

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// How long one read may block. It leaves a test enough time for several attempts.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

fn connect(address: SocketAddr) -> std::io::Result<TcpStream> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(READ_TIMEOUT))?;
    Ok(stream)
}

/// A connection that receives JSON messages.
pub(crate) trait MessageSource {
    fn receive(&mut self) -> anyhow::Result<serde_json::Value>;

    /// Skips messages until one has a value at this JSON pointer, and returns that value.
    fn receive_at(&mut self, pointer: &str) -> anyhow::Result<serde_json::Value> {
        loop {
            let mut message = self.receive()?;
            anyhow::ensure!(message.get("error").is_none(), "the node sent {message}");
            if let Some(value) = message.pointer_mut(pointer) {
                return Ok(value.take());
            }
        }
    }
}
