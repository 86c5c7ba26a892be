//! Serves Workerman's Channel and GlobalData clients, replacing their central PHP server processes.
//!
//! - Codecs without I/O: `frame.rs` (the framing of both protocols) and `body.rs` (the fields of a frame). PHP values
//!   are validated and copied, and never deserialized.
//! - [`ChannelService`] sends events over the bus. `producer.rs` enqueues jobs in the store, and `worker.rs` fetches
//!   them. `shared_namespace.rs` converts between events and publications for clients.
//! - [`GlobalDataService`] keeps variables as values in the store (`variables.rs`).
//! - `labels.rs` formats errors and names for metrics and the log.
#![forbid(unsafe_code)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod body;
mod channel;
mod frame;
mod global_data;
mod labels;
mod producer;
mod shared_namespace;
mod variables;
mod worker;

use orbweb_php::{PhpNumber, PhpValue};

pub use channel::ChannelService;
pub use frame::FRAME_BYTES_MAX;
pub use global_data::{GlobalDataService, REPLY_TIMEOUT};
pub use orbweb_php::NESTING_MAX;
pub use producer::ENQUEUE_TIMEOUT;
pub use shared_namespace::SHARED_SPACE;
pub use worker::WATCHED_MAX;

/// Fuzzing entry point: decodes bytes as both ports do. Returns the standalone form of each value that a node would
/// forward.
///
/// # Panics
/// If such a value changes in a round trip through a frame.
pub fn fuzz_decode(bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut input = bytes::BytesMut::from(bytes);
    let mut values = Vec::new();
    while let Ok(Some(frame)) = frame::decode(&mut input) {
        let Some(body) = body::FrameBody::parse(&frame) else { continue };
        let names = body.channels.and_then(PhpValue::elements);
        for name in names.into_iter().flatten() {
            drop(name.name());
        }
        for value in [body.data, body.value, body.step].into_iter().flatten() {
            let Some(standalone) = value.to_standalone() else { continue };
            if let Some(number) = PhpNumber::parse(&standalone) {
                number.plus(number).serialized();
            }
            let event = frame::encode_delivery("event", b"i:1;", value)
                .expect("the value is self-contained");
            let decoded =
                body::FrameBody::parse(&event[4..]).and_then(|body| body.data?.to_standalone());
            assert_eq!(decoded.as_ref(), Some(&standalone));
            values.push(standalone);
        }
    }
    values
}
