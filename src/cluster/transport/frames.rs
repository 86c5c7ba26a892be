//! Wire framing. A frame is a four-byte little-endian length, followed by a `LinkFrame` (on the link stream), or by a
//! kind byte and a peer frame (on a lane). A frame is encoded once for all its recipients.
use bytes::{Buf, BufMut, Bytes, BytesMut};
use quinn::{ReadError, RecvStream};
use thiserror::Error;

use orbweb_protocol::ids::Incarnation;
use orbweb_protocol::link::{LinkFrame, LinkFrameError};
pub use orbweb_protocol::peer::FRAME_BYTES_MAX;
use orbweb_protocol::peer::PeerFrame;
use orbweb_protocol::repeated_payload::LastPayload;

/// Maximum payload size of a frame on a lane: kind, relay header and peer frame.
pub(super) const LANE_FRAME_BYTES_MAX: usize = RELAY_HEADER_BYTES + FRAME_BYTES_MAX;
/// Maximum number of stream chunks for one read: about 45 KB. That keeps a batch small, and is still worth a wake-up.
const CHUNKS_MAX: usize = 32;

/// Initial capacity of the encode buffer. Most frames fit, so it rarely grows.
const INITIAL_CAPACITY: usize = 512;

const LENGTH_BYTES: usize = 4;
const DIRECT: u8 = 0;
const RELAY: u8 = 1;
/// A direct frame that may refer to the last large payload in the lane's earlier frames of this kind.
const CHAINED: u8 = 2;
const RELAY_HEADER_BYTES: usize = 1 + 16 + 16;

/// Why a frame could not be encoded or read.
#[derive(Debug, Error)]
pub enum FrameError {
    /// The frame exceeds the size limit.
    #[error("a frame of {bytes} bytes is over the limit of {limit}")]
    TooLong {
        /// The size of the refused frame.
        bytes: usize,
        /// The largest size that is allowed, in bytes.
        limit: usize,
    },
    /// An empty frame, or a kind that this version doesn't have.
    #[error("a frame of an unknown kind")]
    UnknownKind,
    /// The payload is not a valid peer frame.
    #[error("can't decode a peer frame: {0}")]
    Decode(#[from] orbweb_protocol::msgpack::DecodeError),
    /// A peer frame can't be encoded.
    #[error("can't encode a peer frame: {0}")]
    Encode(#[from] rmp_serde::encode::Error),
    /// A frame of the link stream is invalid.
    #[error(transparent)]
    Link(#[from] LinkFrameError),
    /// The peer closed a stream that must stay open as long as the link.
    #[error("the peer closed a stream of the link")]
    StreamClosed,
    /// Reading failed, usually because the connection was lost.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Bytes ready to be written.
#[derive(Clone, Debug)]
pub(super) struct WireFrame {
    pub(super) head: Bytes,
    pub(super) body: Bytes,
}

impl WireFrame {
    pub(super) fn len(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// A frame for the link stream (hello, accept, ping, pong or gossip), not for the control lane.
    pub(super) fn control(frame: &LinkFrame) -> Result<Self, LinkFrameError> {
        let body = Bytes::from(frame.encode()?);
        let head = Bytes::copy_from_slice(&(body.len() as u32).to_le_bytes());
        Ok(Self { head, body })
    }

    /// An encoded peer frame with a relay header.
    pub(super) fn relay(to: Incarnation, origin: Incarnation, frame: Bytes) -> Self {
        let mut head = BytesMut::with_capacity(LENGTH_BYTES + RELAY_HEADER_BYTES);
        head.put_u32_le((RELAY_HEADER_BYTES + frame.len()) as u32);
        head.put_u8(RELAY);
        head.put_u128_le(to.0);
        head.put_u128_le(origin.0);
        Self { head: head.freeze(), body: frame }
    }
}

/// Appends a peer frame with its length and kind, and returns the size of all three. After an error, `out` may end with
/// a part of it. `last` is the state of the only lane that gets the frame, if its peer decodes repeated payloads.
pub(super) fn encode_direct(
    frame: &PeerFrame,
    last: Option<&mut LastPayload>,
    out: &mut Vec<u8>,
) -> Result<usize, FrameError> {
    let start = out.len();
    out.reserve(INITIAL_CAPACITY.saturating_sub(start));
    out.put_u32_le(0);
    out.put_u8(if last.is_some() { CHAINED } else { DIRECT });
    match last {
        Some(last) => last.scope(|| frame.encode(out))?,
        None => frame.encode(out)?,
    }

    let payload_len = out.len() - start - LENGTH_BYTES;
    if payload_len > FRAME_BYTES_MAX {
        return Err(FrameError::TooLong { bytes: payload_len, limit: FRAME_BYTES_MAX });
    }
    out[start..start + LENGTH_BYTES].copy_from_slice(&(payload_len as u32).to_le_bytes());
    Ok(LENGTH_BYTES + payload_len)
}

/// A peer frame encoded once for any number of recipients.
pub(super) struct EncodedFrame(Bytes);

impl EncodedFrame {
    pub(super) fn new(frame: &PeerFrame) -> Result<Self, FrameError> {
        let mut bytes = Vec::new();
        encode_direct(frame, None, &mut bytes)?;
        Ok(Self(bytes.into()))
    }

    pub(super) fn direct(&self) -> WireFrame {
        WireFrame { head: Bytes::new(), body: self.0.clone() }
    }

    pub(super) fn relay(&self, to: Incarnation, origin: Incarnation) -> WireFrame {
        WireFrame::relay(to, origin, self.0.slice(LENGTH_BYTES + 1..))
    }
}

/// A frame that was read from a lane.
#[derive(PartialEq, Debug)]
pub enum LaneFrame {
    /// A frame from the peer itself.
    Direct(PeerFrame),
    /// A relayed frame, which stays encoded.
    Relay {
        /// The destination node.
        to: Incarnation,
        /// The original sender.
        origin: Incarnation,
        /// The encoded peer frame.
        frame: Bytes,
    },
}

impl LaneFrame {
    /// Parses the payload of a lane's next frame.
    pub fn parse(mut payload: Bytes, last: &mut LastPayload) -> Result<Self, FrameError> {
        match payload.try_get_u8() {
            Ok(DIRECT) => Ok(Self::Direct(decode(&payload)?)),
            Ok(CHAINED) => Ok(Self::Direct(last.scope(|| decode(&payload))?)),
            Ok(RELAY) if payload.len() >= RELAY_HEADER_BYTES - 1 => {
                let (to, origin) = (payload.get_u128_le(), payload.get_u128_le());
                Ok(Self::Relay { to: Incarnation(to), origin: Incarnation(origin), frame: payload })
            }
            _ => Err(FrameError::UnknownKind),
        }
    }
}

pub(super) fn decode(bytes: &[u8]) -> Result<PeerFrame, FrameError> {
    Ok(PeerFrame::decode(bytes)?)
}

/// Splits a QUIC stream into frames.
pub(super) struct FrameReader {
    stream: RecvStream,
    chunks: Vec<Bytes>,
    /// The start of an incomplete frame.
    buffer: BytesMut,
    limit: usize,
}

impl FrameReader {
    /// Creates a reader that rejects payloads larger than `limit`.
    pub(super) fn new(stream: RecvStream, limit: usize) -> Self {
        Self { stream, chunks: vec![Bytes::new(); CHUNKS_MAX], buffer: BytesMut::new(), limit }
    }

    /// Waits for at least one complete frame and takes all that are complete.
    pub(super) async fn read_batch(&mut self, frames: &mut Vec<Bytes>) -> Result<(), FrameError> {
        self.take_buffered(frames)?;
        while frames.is_empty() {
            let read = self.stream.read_chunks(&mut self.chunks).await?;
            for n in 0..read.ok_or(FrameError::StreamClosed)? {
                let mut chunk = std::mem::take(&mut self.chunks[n]);
                // Most frames arrive in one chunk and need no copy.
                while self.buffer.is_empty()
                    && let Some(bytes) = complete_frame_len(&chunk, self.limit)?
                {
                    chunk.advance(LENGTH_BYTES);
                    frames.push(chunk.split_to(bytes));
                }
                self.buffer.extend_from_slice(&chunk);
                self.take_buffered(frames)?;
            }
        }
        Ok(())
    }

    /// Reads one frame. Any further bytes stay buffered for the next call.
    pub(super) async fn read_frame(&mut self) -> Result<Bytes, FrameError> {
        loop {
            if let Some(frame) = split_frame(&mut self.buffer, self.limit)? {
                return Ok(frame);
            }
            let chunk = self.stream.read_chunk(CHUNKS_MAX * 1024, true).await?;
            self.buffer.extend_from_slice(&chunk.ok_or(FrameError::StreamClosed)?.bytes);
        }
    }

    fn take_buffered(&mut self, frames: &mut Vec<Bytes>) -> Result<(), FrameError> {
        while let Some(frame) = split_frame(&mut self.buffer, self.limit)? {
            frames.push(frame);
        }
        Ok(())
    }
}

/// Returns the payload length of the first frame, if it is complete. The limit is checked before anything is allocated
/// for the frame.
fn complete_frame_len(bytes: &[u8], limit: usize) -> Result<Option<usize>, FrameError> {
    let Some((head, rest)) = bytes.split_first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    let bytes = u32::from_le_bytes(*head) as usize;
    if bytes > limit {
        return Err(FrameError::TooLong { bytes, limit });
    }
    Ok((rest.len() >= bytes).then_some(bytes))
}

/// Splits the first frame off the buffer, if it is complete. Reserves no space for bytes that haven't arrived.
pub fn split_frame(buffer: &mut BytesMut, limit: usize) -> Result<Option<Bytes>, FrameError> {
    let Some(bytes) = complete_frame_len(buffer, limit)? else { return Ok(None) };
    buffer.advance(LENGTH_BYTES);
    Ok(Some(buffer.split_to(bytes).freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAME: PeerFrame = PeerFrame::NotOwner { number: 7, owner: None };

    fn bytes(frame: &WireFrame) -> BytesMut {
        BytesMut::from(&[&frame.head[..], &frame.body[..]].concat()[..])
    }

    fn parse(payload: Bytes) -> Result<LaneFrame, FrameError> {
        LaneFrame::parse(payload, &mut LastPayload::default())
    }

    #[test]
    fn direct_and_relayed_frames_round_trip() {
        let encoded = EncodedFrame::new(&FRAME).unwrap();
        let mut stream = bytes(&encoded.direct());
        stream.unsplit(bytes(&encoded.relay(Incarnation(1), Incarnation(2))));
        let direct = split_frame(&mut stream, 100).unwrap().unwrap();
        assert_eq!(parse(direct).unwrap(), LaneFrame::Direct(FRAME));
        let relayed = split_frame(&mut stream, 100).unwrap().unwrap();
        let LaneFrame::Relay { to, origin, frame } = parse(relayed).unwrap() else {
            panic!("not relayed");
        };
        assert_eq!((to, origin), (Incarnation(1), Incarnation(2)));
        assert_eq!(decode(&frame).unwrap(), FRAME);
        assert!(stream.is_empty());
    }

    #[test]
    fn a_length_over_the_limit_is_refused_before_the_payload_arrives() {
        let mut stream = BytesMut::from(&[0xff; 4][..]);
        assert!(matches!(
            split_frame(&mut stream, 100),
            Err(FrameError::TooLong { limit: 100, .. })
        ));
    }

    #[test]
    fn a_partial_frame_is_not_returned() {
        let complete = bytes(&EncodedFrame::new(&FRAME).unwrap().direct());
        for len in 0..complete.len() {
            assert_eq!(split_frame(&mut BytesMut::from(&complete[..len]), 100).unwrap(), None);
        }
    }

    #[test]
    fn a_malformed_payload_is_an_error_not_a_panic() {
        for payload in [&[][..], &[0], &[1; 32], &[2, 0xc1], &[3, 1], &[0, 0xc1]] {
            assert!(parse(Bytes::copy_from_slice(payload)).is_err(), "{payload:?}");
        }
    }
}
