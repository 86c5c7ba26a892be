//! GatewayWorker's binary frames between this node and PHP processes: a 28-byte header, the `ext` field
//! (GatewayWorker's `ext_data`: a session, or the arguments of a command), and the body. Integers are big-endian. This
//! module parses frames from PHP, and encodes events for workers.
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};

use bytes::{BufMut as _, Bytes, BytesMut};
use thiserror::Error;

/// Maximum frame size. Workers close a connection on which they receive a larger frame.
pub const FRAME_BYTES_MAX: usize = 10 * 1024 * 1024;
/// Size of the header.
pub(super) const HEADER_BYTES: usize = 28;

/// The command codes of events for workers.
pub(super) const ON_CONNECT: u8 = 1;
pub(super) const ON_MESSAGE: u8 = 3;
pub(super) const ON_CLOSE: u8 = 4;
pub(super) const PING: u8 = 201;
pub(super) const ON_WEBSOCKET_CONNECT: u8 = 205;
/// An event for which workers have no callback; see `worker_probes.rs`.
pub(super) const PROBE: u8 = 0;
/// The offset of the command code in a frame.
const COMMAND_OFFSET: usize = 4;

/// Flag: the body is raw bytes. Without it, the body is a value in PHP's `serialize` format.
const FLAG_RAW: u8 = 1;
/// Flag: the body is already framed for the client.
const FLAG_FRAMED: u8 = 2;

/// A malformed frame from PHP. It closes the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum PhpFrameError {
    /// The length in the header is out of range.
    #[error("invalid frame length {0}: expected {HEADER_BYTES} to {FRAME_BYTES_MAX} bytes")]
    Length(usize),
    /// The length of `ext` exceeds the frame.
    #[error("`ext` has {0} bytes, more than the frame contains")]
    Ext(usize),
}

/// The format of a frame's body.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BodyFormat {
    /// Raw bytes.
    Raw,
    /// A value in PHP's `serialize` format.
    Serialized,
    /// Bytes that are written to the client's socket unchanged.
    Framed,
}

/// A frame from PHP.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    pub(super) command: u8,
    /// The ID of the client that the frame refers to.
    pub(super) client: u32,
    pub(super) format: BodyFormat,
    pub(super) ext: &'a [u8],
    pub(super) body: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The length of the frame that starts with these bytes; `None` if the length prefix is incomplete.
    pub(super) fn length(bytes: &[u8]) -> Result<Option<usize>, PhpFrameError> {
        let Some(length) = bytes.first_chunk() else { return Ok(None) };
        let length = u32::from_be_bytes(*length) as usize;
        match length {
            HEADER_BYTES..=FRAME_BYTES_MAX => Ok(Some(length)),
            _ => Err(PhpFrameError::Length(length)),
        }
    }

    /// Parses a complete frame.
    pub(super) fn parse(bytes: &'a [u8]) -> Result<Self, PhpFrameError> {
        let too_short = PhpFrameError::Length(bytes.len());
        let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(too_short)?;
        let u32_at = |offset: usize| {
            u32::from_be_bytes([
                header[offset],
                header[offset + 1],
                header[offset + 2],
                header[offset + 3],
            ])
        };
        let ext = u32_at(24) as usize;
        let (ext, body) = rest.split_at_checked(ext).ok_or(PhpFrameError::Ext(ext))?;
        let format = match header[21] {
            flags if flags & FLAG_FRAMED != 0 => BodyFormat::Framed,
            flags if flags & FLAG_RAW != 0 => BodyFormat::Raw,
            _ => BodyFormat::Serialized,
        };
        Ok(Self { command: header[COMMAND_OFFSET], client: u32_at(17), format, ext, body })
    }
}

/// The header fields that identify a client in each of its events.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClientOrigin {
    /// The address at which workers reach this node. It is part of each `client_id`.
    pub(super) node_address: SocketAddrV4,
    /// The port to which the client connected.
    pub(super) port: u16,
    /// The client's remote address.
    pub(super) from: SocketAddr,
    /// The client's ID, which GatewayWorker calls `connection_id`.
    pub(super) client: u32,
}

impl ClientOrigin {
    /// Encodes an event for a worker. `ext` is the client's session.
    pub(super) fn encode_event(
        &self,
        command: u8,
        format: BodyFormat,
        ext: &[u8],
        body: &[u8],
    ) -> Bytes {
        let from = match self.from.ip().to_canonical() {
            std::net::IpAddr::V4(ip) => ip,
            // The header only has space for an IPv4 address.
            std::net::IpAddr::V6(_) => Ipv4Addr::UNSPECIFIED,
        };
        let length = HEADER_BYTES + ext.len() + body.len();
        let mut frame = BytesMut::with_capacity(length);
        frame.put_u32(length as u32);
        frame.put_u8(command);
        frame.put_slice(&self.node_address.ip().octets());
        frame.put_u16(self.node_address.port());
        frame.put_slice(&from.octets());
        frame.put_u16(self.from.port());
        frame.put_u32(self.client);
        frame.put_u8(if format == BodyFormat::Raw { FLAG_RAW } else { 0 });
        frame.put_u16(self.port);
        frame.put_u32(ext.len() as u32);
        frame.put_slice(ext);
        frame.put_slice(body);
        frame.freeze()
    }
}

/// Whether an encoded event is `onClose`, the last event of its client.
pub(super) fn is_close_event(event: &[u8]) -> bool {
    event.get(COMMAND_OFFSET) == Some(&ON_CLOSE)
}

/// Encodes a frame as PHP does, for tests and simulations.
pub(super) fn php_frame(command: u8, client: u32, flags: u8, ext: &[u8], body: &[u8]) -> Vec<u8> {
    let length = (HEADER_BYTES + ext.len() + body.len()) as u32;
    let mut frame = length.to_be_bytes().to_vec();
    frame.push(command);
    frame.extend([0; 12]);
    frame.extend(client.to_be_bytes());
    frame.push(flags);
    frame.extend([0; 2]);
    frame.extend((ext.len() as u32).to_be_bytes());
    [&frame[..], ext, body].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_has_the_layout_that_workers_read() {
        let origin = ClientOrigin {
            node_address: SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, 7), 0x0b54),
            port: 8282,
            from: "192.168.1.2:50000".parse().expect("an address"),
            client: 0x0102_0304,
        };
        let golden = b"\x00\x00\x00\x26\x03\x0a\x00\x00\x07\x0b\x54\xc0\xa8\x01\x02\xc3\x50\
            \x01\x02\x03\x04\x01\x20\x5a\x00\x00\x00\x06a:0:{}text";
        assert_eq!(origin.encode_event(3, BodyFormat::Raw, b"a:0:{}", b"text"), golden[..]);
        let ipv6 = ClientOrigin { from: "[2001:db8::1]:7".parse().expect("an address"), ..origin };
        assert_eq!(ipv6.encode_event(1, BodyFormat::Raw, b"", b"")[11..17], [0, 0, 0, 0, 0, 7]);
        let mapped =
            ClientOrigin { from: "[::ffff:1.2.3.4]:7".parse().expect("an address"), ..origin };
        assert_eq!(mapped.encode_event(1, BodyFormat::Raw, b"", b"")[11..15], [1, 2, 3, 4]);
    }

    #[test]
    fn a_frame_from_php_is_parsed() {
        let golden = b"\x00\x00\x00\x24\x05\0\0\0\0\0\0\0\0\0\0\0\0\x00\x00\x00\x2a\x01\0\0\
            \x00\x00\x00\x03extHello";
        assert_eq!(php_frame(5, 42, 1, b"ext", b"Hello"), golden);
        assert_eq!(Frame::length(&golden[..3]), Ok(None));
        assert_eq!(Frame::length(golden), Ok(Some(golden.len())));
        let frame =
            Frame { command: 5, client: 42, format: BodyFormat::Raw, ext: b"ext", body: b"Hello" };
        assert_eq!(Frame::parse(golden), Ok(frame));
        for (flags, format) in
            [(0, BodyFormat::Serialized), (2, BodyFormat::Framed), (3, BodyFormat::Framed)]
        {
            assert_eq!(
                Frame::parse(&php_frame(5, 1, flags, b"", b"")).map(|frame| frame.format),
                Ok(format)
            );
        }
    }

    #[test]
    fn wrong_lengths_are_errors() {
        for length in [0, 27, FRAME_BYTES_MAX + 1] {
            let error = Err(PhpFrameError::Length(length));
            assert_eq!(Frame::length(&(length as u32).to_be_bytes()), error);
        }
        let mut frame = php_frame(5, 1, 1, b"ext", b"");
        frame[27] = 4;
        assert_eq!(Frame::parse(&frame), Err(PhpFrameError::Ext(4)));
    }
}
