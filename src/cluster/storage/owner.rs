//! Which node a directory belongs to. `orbweb serve` asks that before it loads any data.
use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use super::{DataDir, LogFiles as _, segment_path};
use orbweb_protocol::disk::SegmentReader;
use orbweb_protocol::ids::NodeName;
use orbweb_runtime::files::open_file;

/// A header has two names of at most 64 bytes, and a few numbers.
const HEADER_BYTES_MAX: u64 = 4096;

/// The name under which the directory was last written. `None` if it has no readable segment: the node reports the
/// cause when it opens the directory.
pub fn node_name(dir: &Path) -> Option<NodeName> {
    let segments = DataDir::read_only(dir).list().ok()?;
    segments.into_iter().rev().find_map(|number| {
        let file = open_file(File::options().read(true), &segment_path(dir, number)).ok()?;
        let mut start = Vec::new();
        file.take(HEADER_BYTES_MAX).read_to_end(&mut start).ok()?;
        Some(SegmentReader::open(&start).ok()?.header.node)
    })
}

/// Whether a node has used the directory, and none uses it now.
pub fn is_unused(dir: &Path) -> bool {
    dir.is_dir() && DataDir::open(dir).is_ok()
}
