//! Connection hijacking: a route takes the connection over from the HTTP server, for WebSocket or a streaming response.
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::oneshot;
use tokio::time::timeout;

use orbweb_runtime::tasks::lock;

/// How long a client may take to read the head of the final response.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle to take over a connection. Each request has one in its extensions.
pub(super) struct Hijack<Io>(Arc<Mutex<Option<oneshot::Sender<Handoff<Io>>>>>);

/// The steps that remain after a route has hijacked a connection.
pub(super) struct Handoff<Io> {
    /// The head of the final response.
    head: Vec<u8>,
    /// Receives the connection, and the bytes that were read after the request.
    on_hijacked: Box<dyn FnOnce(Io, Bytes) + Send>,
}

impl<Io> Clone for Hijack<Io> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<Io> Hijack<Io> {
    /// Creates a handle, and the receiver that is notified when a route uses it.
    pub(super) fn new() -> (Self, oneshot::Receiver<Handoff<Io>>) {
        let (tx, rx) = oneshot::channel();
        (Self(Arc::new(Mutex::new(Some(tx)))), rx)
    }

    /// Sends the head of the response, then passes the connection and the bytes that were read after the request to the
    /// callback. Never returns: the connection's task drops the calling future.
    pub(super) async fn take_over(
        &self,
        head: Vec<u8>,
        on_hijacked: impl FnOnce(Io, Bytes) + Send + 'static,
    ) -> Infallible {
        let tx = lock(&self.0).take();
        if let Some(tx) = tx {
            // An error means that the connection is closed.
            let _closed = tx.send(Handoff { head, on_hijacked: Box::new(on_hijacked) });
        }
        std::future::pending().await
    }
}

/// Serializes the status line and the headers of a response.
pub(super) fn encode_head(response: &Response) -> Vec<u8> {
    let mut head = format!("HTTP/1.1 {}\r\n", response.status()).into_bytes();
    for (name, value) in response.headers() {
        let line = [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"];
        head.extend(line.concat());
    }
    head.extend_from_slice(b"\r\n");
    head
}

impl<Io: AsyncWrite + Unpin> Handoff<Io> {
    /// Writes the response head, and hands the connection over.
    pub(super) async fn complete(self, mut io: Io, early_data: Bytes) {
        let write_head = async {
            io.write_all(&self.head).await?;
            io.flush().await
        };
        if matches!(timeout(HEAD_TIMEOUT, write_head).await, Ok(Ok(()))) {
            (self.on_hijacked)(io, early_data);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_head_has_the_status_line_and_one_line_per_header() {
        let response = Response::builder().status(101).header("upgrade", "websocket");
        let response = response.header("connection", "upgrade").body(axum::body::Body::empty());
        let written = encode_head(&response.expect("a response"));
        let lines =
            "HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: upgrade\r\n\r\n";
        assert_eq!(String::from_utf8(written).as_deref(), Ok(lines));
    }
}
