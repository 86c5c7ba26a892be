//! A client of Workerman's Channel and GlobalData. A frame is its length in 4 bytes, then a serialized PHP array.
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use anyhow::Result;

const HEADER_BYTES: usize = 4;

pub(crate) struct Workerman(TcpStream);

impl Workerman {
    pub(crate) fn connect(address: SocketAddr) -> Result<Self> {
        Ok(Self(super::connect(address)?))
    }

    /// Sends an array. Its values are already serialized.
    pub(crate) fn send(&mut self, fields: &[(&str, &str)]) -> Result<()> {
        let entries: String = fields.iter().map(|(key, value)| string(key) + value).collect();
        let body = format!("a:{}:{{{entries}}}", fields.len());
        let length = u32::try_from(HEADER_BYTES + body.len())?.to_be_bytes();
        Ok(self.0.write_all(&[&length[..], body.as_bytes()].concat())?)
    }

    /// The body of the next frame.
    pub(crate) fn receive(&mut self) -> Result<String> {
        let mut length = [0; HEADER_BYTES];
        self.0.read_exact(&mut length)?;
        let mut body = vec![0; (u32::from_be_bytes(length) as usize).saturating_sub(HEADER_BYTES)];
        self.0.read_exact(&mut body)?;
        Ok(String::from_utf8(body)?)
    }

    /// Whether bytes are waiting to be read.
    pub(crate) fn has_input(&self) -> Result<bool> {
        self.0.set_nonblocking(true)?;
        let peeked = self.0.peek(&mut [0]);
        self.0.set_nonblocking(false)?;
        Ok(peeked.is_ok())
    }
}

/// A string as PHP serializes it.
pub(crate) fn string(text: &str) -> String {
    format!("s:{}:\"{text}\";", text.len())
}
