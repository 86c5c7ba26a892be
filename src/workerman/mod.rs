//! Serves Workerman's clients for Channel and GlobalData, in place of their central PHP processes.
//!
//! - Without sockets: `frame` (how both protocols cut their bytes), `body` (the fields of a frame), `value` (PHP values,
//!   which are copied and never built), `number` (how PHP adds and writes numbers).
//! - [`ChannelService`]: events go over the bus. `producer` puts jobs into the store's queues, `worker` fetches them.
//!   `shared_namespace` turns events into publications for clients, and back.
//! - [`GlobalDataService`]: `variables` are values of the store.
mod body;
mod channel;
mod frame;
mod global_data;
mod number;
mod producer;
mod shared_namespace;
mod value;
mod variables;
mod worker;

use crate::store::StoreError;

pub use channel::ChannelService;
pub use frame::FRAME_BYTES_MAX;
pub use global_data::{GlobalDataService, REPLY_TIMEOUT};
pub use producer::ENQUEUE_TIMEOUT;
pub use shared_namespace::SHARED_SPACE;
pub use value::NESTING_MAX;
pub use worker::WATCHED_MAX;

/// The label of an error in the metrics.
fn error_label(error: StoreError) -> &'static str {
    match error {
        StoreError::Limit(_) | StoreError::TooLarge => "too_long",
        StoreError::NoMemory => "no_memory",
        StoreError::NoDisk => "no_disk",
        StoreError::NoReplica => "no_replica",
        StoreError::NotServing => "not_serving",
        StoreError::Busy | StoreError::ReadTimeout | StoreError::OutcomeUnknown => "no_answer",
    }
}

/// Reads bytes as both ports do, for fuzzing. Returns each value that a node would pass on, as it stands alone.
///
/// # Panics
/// If such a value changes when it is put into a frame and taken out again.
pub fn fuzz_decode(bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut input = bytes::BytesMut::from(bytes);
    let mut values = Vec::new();
    while let Ok(Some(frame)) = frame::decode(&mut input) {
        let Some(body) = body::FrameBody::parse(&frame) else { continue };
        let names = body.channels.and_then(value::PhpValue::elements);
        names.into_iter().flatten().for_each(|name| drop(name.name()));
        for value in [body.data, body.value, body.step].into_iter().flatten() {
            let Some(standalone) = value.to_standalone() else { continue };
            if let Some(number) = number::PhpNumber::parse(&standalone) {
                number.plus(number).serialized();
            }
            let event = frame::encode_delivery("event", b"i:1;", value).expect("it can be moved");
            let decoded =
                body::FrameBody::parse(&event[4..]).and_then(|body| body.data?.to_standalone());
            assert_eq!(decoded.as_ref(), Some(&standalone));
            values.push(standalone);
        }
    }
    values
}
