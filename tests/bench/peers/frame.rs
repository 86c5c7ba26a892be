//! WebSocket framing, and the stamp: a marker and timestamp in the payload that identifies a delivery in any system's
//! message format.
use memchr::memmem::Finder;

const MARKER: &[u8] = b"~owb~";
/// The size of a stamp: the marker, then the phase number and a time in nanoseconds, both in hexadecimal.
pub(crate) const STAMP_BYTES: usize = 5 + 4 + 16;
const MASK: [u8; 4] = [0x37, 0xfa, 0x21, 0x3d];

/// The opcode of a WebSocket frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Opcode {
    Text = 1,
    Binary = 2,
}

/// The phase and timestamp embedded in a publication.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Stamp {
    /// The phase of the run that the publication belongs to.
    pub(crate) phase: u16,
    /// The scheduled send time, in nanoseconds on the generator's clock.
    pub(crate) due_ns: u64,
}

impl Stamp {
    /// Returns a JSON string of `bytes` bytes that contains the stamp.
    pub(crate) fn to_payload(self, bytes: usize) -> Vec<u8> {
        let stamp = format!("\"~owb~{:04x}{:016x}", self.phase, self.due_ns);
        let mut data = stamp.into_bytes();
        data.resize(bytes - 1, b'x');
        data.push(b'"');
        data
    }
}

/// Finds stamps in received bytes.
pub(crate) struct StampScanner {
    finder: Finder<'static>,
}

impl StampScanner {
    pub(crate) fn new() -> Self {
        Self { finder: Finder::new(MARKER) }
    }

    /// Calls `on_stamp` for each complete stamp. Returns how many trailing bytes may be the start of another one.
    pub(crate) fn scan(&self, bytes: &[u8], mut on_stamp: impl FnMut(Stamp)) -> usize {
        let mut from = 0;
        while let Some(found) = self.finder.find(&bytes[from..]) {
            let begin = from + found;
            let Some(stamp) = bytes.get(begin..begin + STAMP_BYTES) else {
                return bytes.len() - begin;
            };
            let (phase, due) = stamp[MARKER.len()..].split_at(4);
            if let (Some(phase), Some(due_ns)) = (parse_hex(phase), parse_hex(due)) {
                on_stamp(Stamp { phase: phase as u16, due_ns });
            }
            from = begin + STAMP_BYTES;
        }
        (bytes.len() - from).min(MARKER.len() - 1)
    }
}

fn parse_hex(digits: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

/// Encodes a masked, unfragmented client frame.
pub(crate) fn client_frame(opcode: Opcode, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(payload.len() + 14);
    write_header(&mut frame, opcode, 0x80, payload.len());
    frame.extend_from_slice(&MASK);
    frame.extend(payload.iter().zip(MASK.iter().cycle()).map(|(byte, mask)| byte ^ mask));
    frame
}

/// Encodes an unmasked server frame.
pub(crate) fn server_frame(payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(payload.len() + 10);
    write_header(&mut frame, Opcode::Text, 0, payload.len());
    frame.extend_from_slice(payload);
    frame
}

fn write_header(frame: &mut Vec<u8>, opcode: Opcode, masked: u8, length: usize) {
    frame.push(0x80 | opcode as u8);
    match length {
        0..=125 => frame.push(masked | length as u8),
        126..=0xffff => {
            frame.push(masked | 126);
            frame.extend_from_slice(&(length as u16).to_be_bytes());
        }
        _ => {
            frame.push(masked | 127);
            frame.extend_from_slice(&(length as u64).to_be_bytes());
        }
    }
}

/// Builds a WebSocket upgrade request. Its key is constant, because the client doesn't check the key in the response.
pub(crate) fn upgrade_request(path: &str, protocol: Option<&str>) -> Vec<u8> {
    let protocol = protocol.map(|name| format!("Sec-WebSocket-Protocol: {name}\r\n"));
    format!(
        "GET {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n{}\r\n",
        protocol.unwrap_or_default()
    )
    .into_bytes()
}
