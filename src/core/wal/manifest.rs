//! The manifest lists the segments with their synced lengths. From a segment alone, a lost end looks like a write that a
//! power loss has interrupted, and that nobody has acknowledged.
//!
//! It is synced after the segment, and before another node relies on this disk. Its two copies are overwritten in turn, so a power
//! loss leaves one intact. A copy is a sequence of 64-bit little-endian numbers: a checksum, a sequence number, the
//! number of segments, and the number and the length of each.
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use xxhash_rust::xxh3::xxh3_64;

use super::LogFiles;

/// The number of copies of the manifest.
pub const MANIFEST_COPIES: usize = 2;

/// The bytes that a disk must still have.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Manifest {
    /// The copy with the higher number is the later one.
    pub(crate) sequence: u64,
    /// By the number of the segment.
    pub(crate) lengths: BTreeMap<u64, u64>,
}

impl Manifest {
    /// Returns the latest intact copy. Fails only if permission to read one is denied.
    pub(crate) fn read(files: &impl LogFiles) -> io::Result<Option<Self>> {
        let mut intact = Vec::new();
        for copy in 0..MANIFEST_COPIES {
            match files.read_manifest(copy) {
                Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(error),
                bytes => intact.extend(bytes.ok().and_then(|bytes| Self::decode(&bytes))),
            }
        }
        Ok(intact.into_iter().max_by_key(|manifest| manifest.sequence))
    }

    /// Replaces the older copy. After a failure, the next call replaces the same one.
    pub(crate) fn write(&mut self, files: &mut impl LogFiles) -> io::Result<()> {
        let sequence = self.sequence.wrapping_add(1);
        let segments = self.lengths.iter().flat_map(|(number, length)| [*number, *length]);
        let numbers = [sequence, self.lengths.len() as u64].into_iter().chain(segments);
        let body: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();

        let bytes = [&xxh3_64(&body).to_le_bytes()[..], &body].concat();
        files.write_manifest(sequence as usize % MANIFEST_COPIES, &bytes)?;
        self.sequence = sequence;
        Ok(())
    }

    /// Ignores the rest of a longer copy that this one has overwritten.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let (numbers, _) = bytes.as_chunks::<8>();
        let [checksum, sequence, count] = numbers.first_chunk()?.map(u64::from_le_bytes);
        let segments = numbers[3..].as_chunks::<2>().0.get(..usize::try_from(count).ok()?)?;

        let body = numbers[1..3 + 2 * segments.len()].as_flattened();
        let lengths = segments.iter().map(|segment| segment.map(u64::from_le_bytes).into());
        (xxh3_64(body) == checksum).then(|| Self { sequence, lengths: lengths.collect() })
    }
}
