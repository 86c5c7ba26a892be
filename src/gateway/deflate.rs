//! `permessage-deflate` (RFC 7692): smaller messages over WebSocket. Each message is packed on its own, so that a
//! connection keeps no window, and all clients that take packed messages get the same frame.
use std::cell::RefCell;

use bytes::Bytes;
use miniz_oxide::deflate::core::{
    CompressorOxide, TDEFLFlush, TDEFLStatus, compress, create_comp_flags_from_zip_params,
};
use miniz_oxide::inflate::TINFLStatus;
use miniz_oxide::inflate::core::inflate_flags::{
    TINFL_FLAG_HAS_MORE_INPUT, TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY,
    TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF,
};
use miniz_oxide::inflate::core::{DecompressorOxide, decompress};

use super::ws::{self, WsError};

/// The extension's name.
const NAME: &str = "permessage-deflate";
/// Both sides forget a message when the next one begins.
const RESPONSE: &str = "permessage-deflate; server_no_context_takeover; client_no_context_takeover";
/// How far back a packed message may refer: 2 to this power. Others would need a packed message of their own.
const WINDOW_BITS: &str = "15";
/// Every packed message ends with these bytes, so they aren't sent.
const SYNC_FLUSH_TRAILER: [u8; 4] = [0, 0, 0xff, 0xff];
/// From 0 to 10. More takes several times as long, and makes short messages hardly smaller.
const LEVEL: i32 = 1;
/// A raw stream, without a header.
const RAW_WINDOW_BITS: i32 = -15;
/// Bytes that a message may need beside its payload if it can't be made smaller.
const OVERHEAD_BYTES: usize = 64;
/// The whole message is in one buffer, and its parts come one after the other.
const INFLATE_FLAGS: u32 = TINFL_FLAG_HAS_MORE_INPUT
    | TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY
    | TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF;
/// Blocks that a packed message may have, beside one for each `BLOCK_BYTES` that come out. A block takes some
/// microseconds even if it is empty, and 200,000 of those fit into a message.
const BLOCKS_MAX: usize = 64;
/// Packers put at least twice as much into a block.
const BLOCK_BYTES: usize = 64;
/// Room for an unpacked message at first, for each byte of the packed one.
const EXPECTED_RATIO: usize = 4;

thread_local! {
    static DECOMPRESSOR: RefCell<Box<DecompressorOxide>> = RefCell::default();
    static DEFLATER: RefCell<Deflater> = const {
        RefCell::new(Deflater { threshold: 512, compressor: None, out: Vec::new() })
    };
}

/// The answer to a client's list of extensions; `None` if it offers no packing that this node can do.
pub(super) fn negotiate(offers: &str) -> Option<String> {
    offers.split(',').find_map(|offer| {
        let mut parts = offer.split(';').map(str::trim);
        if !parts.next()?.eq_ignore_ascii_case(NAME) {
            return None;
        }
        let mut response = RESPONSE.to_owned();
        let mut seen = Vec::new();
        for part in parts {
            let (name, value) = match part.split_once('=') {
                Some((name, value)) => (name.trim(), Some(value.trim().trim_matches('"'))),
                None => (part, None),
            };
            if seen.contains(&name) {
                return None;
            }
            seen.push(name);
            match (name, value) {
                ("server_no_context_takeover" | "client_no_context_takeover", None)
                | ("client_max_window_bits", None) => {}
                ("client_max_window_bits", Some(bits)) if is_valid_window_bits(bits) => {}
                ("server_max_window_bits", Some(WINDOW_BITS)) => {
                    response.push_str("; server_max_window_bits=15");
                }
                _ => return None,
            }
        }
        Some(response)
    })
}

fn is_valid_window_bits(bits: &str) -> bool {
    matches!(bits, "8" | "9" | "10" | "11" | "12" | "13" | "14" | "15")
}

/// Unpacks a message, unless it has more than `bytes_max` bytes: then it stops there.
pub(super) fn decompress_message(compressed: &[u8], bytes_max: usize) -> Result<Vec<u8>, WsError> {
    // With room for one byte too many, a message that just fits is never taken for a longer one.
    let capacity_max = bytes_max + 1;
    let mut out =
        vec![0; (compressed.len() * EXPECTED_RATIO).max(OVERHEAD_BYTES).min(capacity_max)];
    let (mut filled, mut blocks) = (0, 0);
    DECOMPRESSOR.with_borrow_mut(|decompressor| {
        decompressor.init();
        for mut rest in [compressed, &SYNC_FLUSH_TRAILER] {
            loop {
                let (status, read, written) =
                    decompress(decompressor, rest, &mut out, filled, INFLATE_FLAGS);
                (rest, filled) = (&rest[read..], filled + written);
                match status {
                    _ if filled > bytes_max => return Err(WsError::TooBig),
                    _ if blocks > BLOCKS_MAX + filled / BLOCK_BYTES => {
                        return Err(WsError::Framing("a packed message has too many blocks"));
                    }
                    TINFLStatus::NeedsMoreInput => break,
                    TINFLStatus::HasMoreOutput => out.resize((2 * out.len()).min(capacity_max), 0),
                    TINFLStatus::BlockBoundary => blocks += 1,
                    // A stream may end within the message, and another begins.
                    TINFLStatus::Done => {
                        blocks += 1;
                        decompressor.init();
                    }
                    _ => return Err(WsError::Framing("a packed message can't be unpacked")),
                }
            }
        }
        Ok(())
    })?;
    out.truncate(filled);
    Ok(out)
}

/// From now on, this thread packs only messages of at least so many bytes.
pub(super) fn set_compression_threshold(bytes: u32) {
    DEFLATER.with_borrow_mut(|deflater| deflater.threshold = bytes as usize);
}

/// A frame with a packed message; `None` if the message is short, or wouldn't become shorter.
pub(super) fn compress_frame(is_text: bool, payload: &[u8]) -> Option<Bytes> {
    DEFLATER.with_borrow_mut(|Deflater { threshold, compressor, out }| {
        if payload.len() < *threshold {
            return None;
        }
        let compressor = compressor.get_or_insert_with(new_compressor);
        compressor.reset();
        // With so much room, the compressor never stops in between.
        out.resize(payload.len() + payload.len() / 8 + OVERHEAD_BYTES, 0);
        let (status, read, written) = compress(compressor, payload, out, TDEFLFlush::Sync);
        let is_complete = status == TDEFLStatus::Okay && read == payload.len();
        let compressed =
            out[..written].strip_suffix(&SYNC_FLUSH_TRAILER).filter(|_| is_complete)?;
        (compressed.len() < payload.len()).then(|| ws::compressed(is_text, compressed))
    })
}

/// Packs the messages of a thread.
struct Deflater {
    /// The shortest message that is packed.
    threshold: usize,
    /// A quarter of a megabyte, from the first message on.
    compressor: Option<Box<CompressorOxide>>,
    out: Vec<u8>,
}

fn new_compressor() -> Box<CompressorOxide> {
    Box::new(CompressorOxide::new(create_comp_flags_from_zip_params(LEVEL, RAW_WINDOW_BITS, 0)))
}

#[cfg(test)]
mod tests;
