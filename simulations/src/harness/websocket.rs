//! A WebSocket client over the gateway's in-memory socket or TCP. It uses tungstenite, which shares no code with the
//! gateway's codec.
use std::io::{self, IoSlice, Read, Write};

use anyhow::Context as _;
use orbweb_gateway::PATH;
use orbweb_gateway::socket::Socket;
use tungstenite::client::IntoClientRequest as _;
use tungstenite::handshake::HandshakeError;
use tungstenite::protocol::WebSocketConfig;
use tungstenite::{Error, Message, WebSocket};

/// The size of the read buffer. The library zeroes it before each read, and most reads return one short frame.
const READ_BUFFER_BYTES: usize = 4 * 1024;

/// The result of a read.
pub(crate) enum Frame {
    /// One or more messages.
    Text(String),
    /// The server closed the connection with this code.
    Close(u16),
    /// The connection was lost.
    Disconnected,
}

/// Adapts a socket to [`Read`] and [`Write`]. It never blocks.
struct IoAdapter<S>(S);

impl<S: Socket> Read for IoAdapter<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.try_read(buffer)
    }
}

impl<S: Socket> Write for IoAdapter<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.try_write_vectored(&[IoSlice::new(bytes)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) struct WebSocketClient<S>(WebSocket<IoAdapter<S>>);

impl<S: Socket> WebSocketClient<S> {
    /// Performs the WebSocket handshake on a connected socket.
    pub(crate) async fn handshake(socket: S) -> anyhow::Result<Self> {
        Self::handshake_at(PATH, socket).await
    }

    /// Like [`Self::handshake`], for another protocol's path.
    pub(crate) async fn handshake_at(path: &str, socket: S) -> anyhow::Result<Self> {
        let request = format!("ws://orbweb.test{path}").into_client_request()?;
        let config = WebSocketConfig::default().read_buffer_size(READ_BUFFER_BYTES);
        let mut result =
            tungstenite::client::client_with_config(request, IoAdapter(socket), Some(config));
        loop {
            match result {
                Ok((socket, _)) => return Ok(Self(socket)),
                Err(HandshakeError::Interrupted(in_progress)) => {
                    in_progress.get_ref().get_ref().0.readable().await?;
                    result = in_progress.handshake();
                }
                Err(HandshakeError::Failure(error)) => return Err(error).context("handshake"),
            }
        }
    }

    /// Reads the next frame. Cancel-safe: partial data stays in the library's buffer.
    pub(crate) async fn read(&mut self) -> Frame {
        loop {
            match self.0.read() {
                Ok(Message::Text(text)) => return Frame::Text(text.as_str().to_owned()),
                Ok(Message::Close(frame)) => {
                    return frame
                        .map_or(Frame::Disconnected, |frame| Frame::Close(frame.code.into()));
                }
                Ok(_) => {}
                Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                    if self.0.get_ref().0.readable().await.is_err() {
                        return Frame::Disconnected;
                    }
                }
                Err(_) => return Frame::Disconnected,
            }
        }
    }

    /// Sends a message. An error means that the connection was lost.
    pub(crate) async fn send(&mut self, text: String) -> Result<(), Error> {
        let mut result = self.0.send(Message::text(text));
        loop {
            match result {
                Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.0.get_ref().0.writable().await?;
                    result = self.0.flush();
                }
                other => return other,
            }
        }
    }
}
