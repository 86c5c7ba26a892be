//! Parses the headers of client frames.
use super::{COMPRESSED, WsError};

/// The bits of a frame's first byte that only extensions may set.
const RESERVED: u8 = 0x70;

/// The header of a frame from a client.
pub(super) struct FrameHeader {
    /// Whether the message ends with this frame.
    pub(super) fin: bool,
    /// Whether this frame starts a compressed message.
    pub(super) compressed: bool,
    pub(super) opcode: u8,
    pub(super) mask: [u8; 4],
    /// The length of the header.
    pub(super) len: usize,
    /// The length of the payload.
    pub(super) payload_len: usize,
}

impl FrameHeader {
    /// `Ok(Err(n))` means that at least `n` bytes are needed. `payload_max` is the maximum payload for any opcode.
    #[inline]
    pub(super) fn parse(bytes: &[u8], payload_max: usize) -> Result<Result<Self, usize>, WsError> {
        let &[first, second, ref rest @ ..] = bytes else { return Ok(Err(2)) };
        if first & (RESERVED & !COMPRESSED) != 0 {
            return Err(WsError::Framing("reserved bits are set without an extension"));
        }
        if second & 0x80 == 0 {
            return Err(WsError::Framing("client frames must be masked"));
        }
        let (payload, rest) = match (second & 0x7f, rest) {
            (126, &[a, b, ref rest @ ..]) => (u64::from(u16::from_be_bytes([a, b])), rest),
            (127, &[a, b, c, d, e, f, g, h, ref rest @ ..]) => {
                (u64::from_be_bytes([a, b, c, d, e, f, g, h]), rest)
            }
            (126, _) => return Ok(Err(8)),
            (127, _) => return Ok(Err(14)),
            (short, rest) => (u64::from(short), rest),
        };
        let minimal = match second & 0x7f {
            126 => payload > 125,
            127 => payload > 0xffff,
            _ => true,
        };
        if !minimal {
            return Err(WsError::Framing("a length is not in its shortest form"));
        }
        let len = bytes.len() - rest.len() + 4;
        let payload = usize::try_from(payload).map_err(|_| WsError::TooBig)?;
        // `Decoder::check` refuses frames that are too long for their opcode. This limit keeps its sums from
        // overflowing.
        if payload > payload_max {
            return Err(WsError::TooBig);
        }
        let &[a, b, c, d, ..] = rest else { return Ok(Err(len)) };
        let (fin, compressed) = (first & 0x80 != 0, first & COMPRESSED != 0);
        Ok(Ok(Self {
            fin,
            compressed,
            opcode: first & 0xf,
            mask: [a, b, c, d],
            len,
            payload_len: payload,
        }))
    }
}

/// Unmasks eight bytes at a time, so that the compiler can vectorize the loop.
#[inline]
pub(super) fn unmask(payload: &mut [u8], mask: [u8; 4]) {
    let wide = u64::from_ne_bytes([
        mask[0], mask[1], mask[2], mask[3], mask[0], mask[1], mask[2], mask[3],
    ]);
    let (words, rest) = payload.as_chunks_mut::<8>();
    for word in words {
        *word = (u64::from_ne_bytes(*word) ^ wide).to_ne_bytes();
    }
    for (byte, key) in rest.iter_mut().zip(mask.iter().cycle()) {
        *byte ^= key;
    }
}
