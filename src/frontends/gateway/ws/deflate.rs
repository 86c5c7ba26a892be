//! WebSocket compression: `permessage-deflate` (RFC 7692). Each message is compressed independently (no context
//! takeover), so a connection keeps no sliding window, and all clients that use compression get the same frame.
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

use super::WsError;

/// The extension's name.
const NAME: &str = "permessage-deflate";
/// Both sides reset their compression context after each message.
const RESPONSE: &str = "permessage-deflate; server_no_context_takeover; client_no_context_takeover";
/// The base-2 logarithm of the window size. Clients with another window size would need separately compressed messages.
const WINDOW_BITS: &str = "15";
/// Every compressed message ends with these bytes, so they aren't sent.
const SYNC_FLUSH_TRAILER: [u8; 4] = [0, 0, 0xff, 0xff];
/// The compression level, from 0 to 10. Higher levels take several times as long and barely shrink short messages.
const LEVEL: i32 = 1;
/// Selects raw DEFLATE, without a zlib header.
const RAW_WINDOW_BITS: i32 = -15;
/// The most by which incompressible input may grow, in bytes.
const OVERHEAD_BYTES: usize = 64;
/// The output for the whole message is in one buffer, and the input arrives in parts.
const INFLATE_FLAGS: u32 = TINFL_FLAG_HAS_MORE_INPUT
    | TINFL_FLAG_STOP_ON_BLOCK_BOUNDARY
    | TINFL_FLAG_USING_NON_WRAPPING_OUTPUT_BUF;
/// Maximum blocks in a compressed message, plus one for each `BLOCK_BYTES` of output. A block costs a few microseconds
/// even if it is empty, and 200,000 empty blocks fit into a message.
const BLOCKS_MAX: usize = 64;
/// Real compressors put at least twice this much into a block.
const BLOCK_BYTES: usize = 64;
/// The initial size of the output buffer, as a multiple of the compressed size.
const EXPECTED_RATIO: usize = 4;

thread_local! {
    static DECOMPRESSOR: RefCell<Box<DecompressorOxide>> = RefCell::default();
    static DEFLATER: RefCell<Deflater> = const {
        RefCell::new(Deflater { threshold: 512, compressor: None, out: Vec::new() })
    };
}

/// Returns the response to a client's extension offers; `None` if this node supports none of them.
pub(crate) fn negotiate(offers: &str) -> Option<String> {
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

/// Decompresses a message. Stops with an error as soon as the output exceeds `bytes_max` bytes.
pub(super) fn decompress_message(compressed: &[u8], bytes_max: usize) -> Result<Vec<u8>, WsError> {
    // One extra byte of capacity distinguishes a message of exactly the maximum size from a longer one.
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
                        return Err(WsError::Framing("a compressed message has too many blocks"));
                    }
                    TINFLStatus::NeedsMoreInput => break,
                    TINFLStatus::HasMoreOutput => out.resize((2 * out.len()).min(capacity_max), 0),
                    TINFLStatus::BlockBoundary => blocks += 1,
                    // A DEFLATE stream may end within the message, followed by another one.
                    TINFLStatus::Done => {
                        blocks += 1;
                        decompressor.init();
                    }
                    _ => return Err(WsError::Framing("a message can't be decompressed")),
                }
            }
        }
        Ok(())
    })?;
    out.truncate(filled);
    Ok(out)
}

/// Sets the minimum size of the messages that this thread compresses.
pub(crate) fn set_compression_threshold(bytes: u32) {
    DEFLATER.with_borrow_mut(|deflater| deflater.threshold = bytes as usize);
}

/// Returns a frame with the compressed message; `None` if the message is below the threshold or wouldn't shrink.
pub(crate) fn compress_frame(is_text: bool, payload: &[u8]) -> Option<Bytes> {
    DEFLATER.with_borrow_mut(|Deflater { threshold, compressor, out }| {
        if payload.len() < *threshold {
            return None;
        }
        let compressor = compressor.get_or_insert_with(new_compressor);
        compressor.reset();
        // With a buffer of this size, the compressor finishes in one call.
        out.resize(payload.len() + payload.len() / 8 + OVERHEAD_BYTES, 0);
        let (status, read, written) = compress(compressor, payload, out, TDEFLFlush::Sync);
        let is_complete = status == TDEFLStatus::Okay && read == payload.len();
        let compressed =
            out[..written].strip_suffix(&SYNC_FLUSH_TRAILER).filter(|_| is_complete)?;
        (compressed.len() < payload.len()).then(|| super::compressed(is_text, compressed))
    })
}

/// The compression state of a thread.
struct Deflater {
    /// The minimum size of a message to compress.
    threshold: usize,
    /// About 256 KiB, allocated for the first message.
    compressor: Option<Box<CompressorOxide>>,
    out: Vec<u8>,
}

fn new_compressor() -> Box<CompressorOxide> {
    Box::new(CompressorOxide::new(create_comp_flags_from_zip_params(LEVEL, RAW_WINDOW_BITS, 0)))
}

#[cfg(test)]
mod tests;
