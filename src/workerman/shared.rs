//! Events of Channel in the namespace that processes share with clients. Their data is a string for PHP.
use super::body::FrameBody;
use super::frame;
use super::value::ValueScanner;
use crate::bus::{BusSpace, SharedSpace};
use crate::php::PhpWriter;

/// How events become publications, and the other way round.
pub const SHARED_SPACE: SharedSpace =
    SharedSpace { space: BusSpace::Workerman, via: "workerman", data_of, payload_of };

/// The payload is the whole frame of an event, which begins with its length.
fn data_of(event: &[u8]) -> Option<&[u8]> {
    FrameBody::read(event.get(size_of::<u32>()..)?)?.data?.string()
}

fn payload_of(name: &[u8], data: &[u8]) -> Option<Vec<u8>> {
    let [name, data] = [name, data].map(|text| {
        let mut writer = PhpWriter::default();
        writer.text(text);
        writer.done()
    });
    frame::delivery("event", &name, ValueScanner::new(&data, 0).value()?)
}
