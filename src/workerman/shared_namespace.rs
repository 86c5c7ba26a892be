//! Events of Channel in the namespace that processes share with clients. Their data is a string for PHP.
use super::body::FrameBody;
use super::frame;
use super::value::ValueScanner;
use crate::bus::{BusSpace, SharedSpace};
use crate::php::PhpWriter;

/// How events become publications, and the other way round.
pub const SHARED_SPACE: SharedSpace =
    SharedSpace { space: BusSpace::Workerman, via: "workerman", extract_data, build_payload };

/// The payload is the whole frame of an event, which begins with its length.
fn extract_data(event: &[u8]) -> Option<&[u8]> {
    FrameBody::parse(event.get(size_of::<u32>()..)?)?.data?.string()
}

fn build_payload(name: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    let [name, data] = [name, data].map(|text| {
        let mut writer = PhpWriter::default();
        writer.string(text);
        writer.finish()
    });
    frame::encode_delivery("event", &name, ValueScanner::new(&data, 0).value()?)
}
