//! A WebSocket that carries text.
use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream};

use anyhow::{Result, anyhow, bail};
use serde_json::Value;
use tungstenite::Message;

use super::MessageSource;

pub(crate) struct WebSocket {
    socket: tungstenite::WebSocket<TcpStream>,
    /// The rest of the last frame, which has a JSON message on each line.
    unread: VecDeque<Value>,
}

impl WebSocket {
    pub(crate) fn connect(address: SocketAddr, path: &str) -> Result<Self> {
        let opened = tungstenite::client(format!("ws://{address}{path}"), super::connect(address)?);
        let (socket, _) = opened.map_err(|error| anyhow!("no WebSocket at {path}: {error}"))?;
        Ok(Self { socket, unread: VecDeque::new() })
    }

    pub(crate) fn send(&mut self, message: &Value) -> Result<()> {
        Ok(self.socket.send(Message::text(message.to_string()))?)
    }
}

impl MessageSource for WebSocket {
    fn receive(&mut self) -> Result<Value> {
        loop {
            if let Some(message) = self.unread.pop_front() {
                return Ok(message);
            }
            match self.socket.read()? {
                Message::Text(text) => {
                    let messages = text.as_str().lines().map(serde_json::from_str::<Value>);
                    self.unread = messages.collect::<Result<_, _>>()?;
                }
                Message::Close(frame) => bail!("the node closed the WebSocket: {frame:?}"),
                _ => {}
            }
        }
    }
}
