//! The way out of HTTP: a route takes the stream over for something else.
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::response::Response;
use bytes::Bytes;
use tokio::io::{AsyncWrite, AsyncWriteExt as _};
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::tasks::lock;

/// How long a client may take to read the head of the last answer.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The end of HTTP on a stream. Each request has it among its extensions.
pub(super) struct Hijack<Io>(Arc<Mutex<Option<oneshot::Sender<Handoff<Io>>>>>);

/// The work that is left when HTTP ends.
pub(super) struct Handoff<Io> {
    /// The head of the last answer.
    head: Vec<u8>,
    /// Takes the stream, with the bytes that came behind the request.
    on_hijacked: Box<dyn FnOnce(Io, Bytes) + Send>,
}

impl<Io> Clone for Hijack<Io> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<Io> Hijack<Io> {
    /// A way out, and where to hear that a route has taken it.
    pub(super) fn new() -> (Self, oneshot::Receiver<Handoff<Io>>) {
        let (tx, rx) = oneshot::channel();
        (Self(Arc::new(Mutex::new(Some(tx)))), rx)
    }

    /// Sends the head of `answer`, and then hands the stream to `on_hijacked`, with the bytes that came behind the
    /// request. The caller ends here: its stream's task drops it.
    pub(super) async fn take_over(
        &self,
        response: Response,
        on_hijacked: impl FnOnce(Io, Bytes) + Send + 'static,
    ) -> Infallible {
        let tx = lock(&self.0).take();
        if let Some(tx) = tx {
            // An error means that the stream has ended.
            let _closed = tx
                .send(Handoff { head: encode_head(&response), on_hijacked: Box::new(on_hijacked) });
        }
        std::future::pending().await
    }
}

/// The status and headers of an answer, as they are sent.
fn encode_head(response: &Response) -> Vec<u8> {
    let mut head = format!("HTTP/1.1 {}\r\n", response.status()).into_bytes();
    for (name, value) in response.headers() {
        let line = [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"];
        head.extend(line.concat());
    }
    head.extend_from_slice(b"\r\n");
    head
}

impl<Io: AsyncWrite + Unpin> Handoff<Io> {
    /// Ends HTTP on a stream, and hands it over.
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
        let written = encode_head(&response.expect("an answer"));
        let lines =
            "HTTP/1.1 101 Switching Protocols\r\nupgrade: websocket\r\nconnection: upgrade\r\n\r\n";
        assert_eq!(String::from_utf8(written).as_deref(), Ok(lines));
    }
}
