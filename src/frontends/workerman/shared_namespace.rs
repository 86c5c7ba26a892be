//! Channel events in the namespace that backend processes share with WebSocket clients. PHP sees their data as a
//! string.
use super::body::FrameBody;
use super::frame;
use orbweb_client::bus::{BridgedSpace, BusSpace};
use orbweb_php::{PhpValue, PhpWriter};

/// The conversion between Channel events and publications.
pub const SHARED_SPACE: BridgedSpace =
    BridgedSpace { space: BusSpace::Workerman, via: "workerman", extract_data, build_payload };

/// The bus payload is the complete event frame, including its length prefix.
fn extract_data(event: &[u8]) -> Option<&[u8]> {
    FrameBody::parse(event.get(size_of::<u32>()..)?)?.data?.string()
}

fn build_payload(name: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    let [name, data] = [name, data].map(|text| {
        let mut writer = PhpWriter::default();
        writer.string(text);
        writer.finish()
    });
    frame::encode_delivery("event", &name, PhpValue::parse(&data)?)
}
