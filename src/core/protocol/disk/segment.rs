//! Writes and reads the checksummed frames of a segment.
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{FORMAT_MAX, Record, SegmentError, SegmentHeader};
use crate::ids::NodeId;
use crate::membership::Membership;
use crate::msgpack;
use crate::peer::SlotSnapshot;

const LENGTH_BYTES: usize = 4;
const CHECKSUM_BYTES: usize = 8;
/// How the encoding of a [`Record::Header`] starts, in all formats.
const HEADER_START: &[u8] = b"\x81\xa4Head";
/// The encoding of `ClusterTime { ms: 0 }`, a record without effect. It precedes a newer record in the same frame.
/// Older releases ignore the bytes after a record, so a node can be rolled back with its data. Release 0.5 removes one
/// such prefix, so the records that it must skip have two.
const SKIPPED_BY_OLD_RELEASES: &[u8] = b"\x81\xa5Lived\x91\x00";
/// The encoding of `HasRevocations`. It precedes `Revocations` in the same frame, so release 0.6 reads only this.
const HAS_REVOCATIONS: &[u8] = b"\xaeHasRevocations";
/// How many bytes of a file [`has_signature`] needs.
pub const SIGNATURE_BYTES: usize = LENGTH_BYTES + CHECKSUM_BYTES + HEADER_START.len();

/// Whether a file that starts with these bytes is a segment. It may still be damaged.
pub fn has_signature(start: &[u8]) -> bool {
    start.get(LENGTH_BYTES + CHECKSUM_BYTES..SIGNATURE_BYTES) == Some(HEADER_START)
}

/// Appends a record to the bytes of a segment.
pub fn append(bytes: &mut Vec<u8>, record: &Record) -> Result<(), rmp_serde::encode::Error> {
    let start = bytes.len();
    bytes.extend_from_slice(&[0; LENGTH_BYTES + CHECKSUM_BYTES]);
    let prefixes = match record {
        Record::Membership { .. } | Record::Votes(_) => 1,
        Record::WallClock { .. }
        | Record::Identity(_)
        | Record::HasRevocations
        | Record::Revocations(_) => 2,
        _ => 0,
    };
    for _ in 0..prefixes {
        bytes.extend_from_slice(SKIPPED_BY_OLD_RELEASES);
    }
    if let Record::Revocations(_) = record {
        bytes.extend_from_slice(HAS_REVOCATIONS);
    }
    if let Err(error) = encode(bytes, record) {
        bytes.truncate(start);
        return Err(error);
    }
    let body = start + LENGTH_BYTES + CHECKSUM_BYTES;
    let length = (bytes.len() - body) as u32;
    let checksum = checksum(&bytes[body..]);
    bytes[start..start + LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
    bytes[start + LENGTH_BYTES..body].copy_from_slice(&checksum.to_le_bytes());

    match record {
        Record::Votes(votes) if votes.tracks_losses => {
            let loss_tracking = votes.loss_tracking.clone();
            append(bytes, &loss_tracking.map_or(Record::HasRevocations, Record::Revocations))
        }
        _ => Ok(()),
    }
}

/// Newer parts follow their record, where older releases ignore them: the archive of a snapshot, and the found members
/// and the layout of a membership.
fn encode(bytes: &mut Vec<u8>, record: &Record) -> Result<(), rmp_serde::encode::Error> {
    if let Record::Membership { membership: Membership { witnessed, .. }, layout, .. } = record
        && (!witnessed.is_empty() || layout.is_some())
    {
        rmp_serde::encode::write(bytes, record)?;
        return rmp_serde::encode::write(bytes, &(Vec::<NodeId>::new(), witnessed, layout));
    }

    let archive = record.snapshot().map_or(&[][..], SlotSnapshot::archive);
    if archive.is_empty() {
        return rmp_serde::encode::write(bytes, record);
    }

    let mut record = record.clone();
    if let Some(snapshot) = record.snapshot_mut() {
        snapshot.set_archive(Vec::new());
    }
    rmp_serde::encode::write(bytes, &record)?;
    rmp_serde::encode::write(bytes, archive)
}

fn decode(encoded: &[u8]) -> Result<Record, msgpack::DecodeError> {
    let (mut record, rest) = msgpack::decode_first::<Record>(encoded)?;
    if rest.is_empty() {
        return Ok(record);
    }

    if let Record::Membership { membership, layout, .. } = &mut record {
        // Release 0.7 lists the members that it has found with `partition = "serve"` first.
        let found: Vec<NodeId>;
        (found, membership.witnessed, *layout) = msgpack::decode(rest)?;
        if membership.witnessed.is_empty() {
            membership.witnessed =
                Membership::default().names_with(found.iter().map(|it| &it.name));
        }
    } else if let Some(snapshot) = record.snapshot_mut() {
        snapshot.set_archive(msgpack::decode(rest)?);
    }
    Ok(record)
}

/// The checksum is seeded with the length. So a run of zeros, which a file may contain after a power loss, isn't a
/// valid frame.
fn checksum(body: &[u8]) -> u64 {
    xxh3_64_with_seed(body, body.len() as u64 + 1)
}

/// Reads the records of a segment in order. Iteration stops after the last record or the first error.
#[derive(Debug)]
pub struct SegmentReader<'a> {
    bytes: &'a [u8],
    offset: usize,
    /// The first record of the segment.
    pub header: SegmentHeader,
}

impl<'a> SegmentReader<'a> {
    /// Reads the header. Fails if it is missing, or if the format is newer than [`FORMAT_MAX`].
    pub fn open(bytes: &'a [u8]) -> Result<Self, SegmentError> {
        let (record, position) = read_record(bytes, 0).map_err(|_| SegmentError::MissingHeader)?;
        match record {
            Record::Header(header) if header.format <= FORMAT_MAX => {
                Ok(Self { bytes, offset: position, header })
            }
            Record::Header(header) => Err(SegmentError::UnsupportedFormat(header.format)),
            _ => Err(SegmentError::MissingHeader),
        }
    }

    /// Where the next record starts.
    pub fn offset(&self) -> u64 {
        self.offset as u64
    }
}

impl Iterator for SegmentReader<'_> {
    type Item = Result<Record, SegmentError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.offset == self.bytes.len() {
            return None;
        }
        let result = read_record(self.bytes, self.offset);
        self.offset = result.as_ref().map_or(self.bytes.len(), |(_, end)| *end);
        Some(result.map(|(record, _)| record))
    }
}

/// Reads the record at a byte offset. Returns it with the offset of the next one.
fn read_record(bytes: &[u8], position: usize) -> Result<(Record, usize), SegmentError> {
    let offset = position as u64;
    let (length, rest) = bytes[position..]
        .split_first_chunk::<LENGTH_BYTES>()
        .ok_or(SegmentError::Truncated(offset))?;
    let (expected_checksum, rest) =
        rest.split_first_chunk::<CHECKSUM_BYTES>().ok_or(SegmentError::Truncated(offset))?;
    let length = u32::from_le_bytes(*length) as usize;
    let body = rest.get(..length).ok_or(SegmentError::Truncated(offset))?;
    if checksum(body) != u64::from_le_bytes(*expected_checksum) {
        return Err(SegmentError::ChecksumMismatch(offset));
    }
    let mut encoded = body;
    while let Some(newer @ [_, ..]) = encoded.strip_prefix(SKIPPED_BY_OLD_RELEASES) {
        encoded = newer;
    }
    if let Some(newer @ [_, ..]) = encoded.strip_prefix(HAS_REVOCATIONS) {
        encoded = newer;
    }
    let record =
        decode(encoded).map_err(|error| SegmentError::UnknownRecord(offset, error.to_string()))?;
    Ok((record, position + LENGTH_BYTES + CHECKSUM_BYTES + length))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::ids::{Epoch, Incarnation, NodeId, Slot};
    use crate::membership::NameHash;
    use crate::peer::{EpochChanges, TablePart, TableVersion, VersionVector};
    use crate::user::Stamp;

    #[test]
    fn a_reader_without_archives_finds_the_rest_of_a_snapshot() {
        let record = |archive| {
            let history = VersionVector { archive, ..VersionVector::default() };
            let committed = Stamp { epoch: Epoch::NONE, index: 0 };
            let mut snapshot = SlotSnapshot::empty(Slot(1));
            snapshot.extensions_mut().table_part =
                Some(TablePart::Last(TableVersion { history, committed }));
            Record::MergedSnapshot { snapshot, from_owner: true }
        };
        let whole = record(vec![EpochChanges { term: 1, owner: 2, last: 3 }]);
        let mut bytes = Vec::new();
        append(&mut bytes, &whole).unwrap();

        assert_eq!(read_record(&bytes, 0), Ok((whole, bytes.len())));
        let body = &bytes[LENGTH_BYTES + CHECKSUM_BYTES..];
        assert_eq!(msgpack::decode::<Record>(body).unwrap(), record(vec![]));
    }

    #[test]
    fn the_members_that_release_0_7_has_found_count_as_witnessed() {
        let member = NodeId { name: "n1".parse().unwrap(), incarnation: Incarnation(1) };
        let record = |witnessed, layout| Record::Membership {
            membership: Membership { witnessed, ..Membership::local(vec![NameHash(7)]) },
            addresses: Vec::new(),
            layout,
        };
        let whole = record(vec![NameHash::of(&member.name)], Some("text".to_owned()));
        let mut bytes = Vec::new();
        append(&mut bytes, &whole).unwrap();
        assert_eq!(read_record(&bytes, 0), Ok((whole.clone(), bytes.len())));

        let mut released = rmp_serde::to_vec(&whole).unwrap();
        rmp_serde::encode::write(&mut released, &([member], [0; 0], "text")).unwrap();
        assert_eq!(decode(&released).unwrap(), whole);
    }

    #[test]
    fn a_reader_without_the_newer_records_finds_one_without_effect() {
        let (record, mut bytes) = (Record::Votes(Arc::default()), Vec::new());
        append(&mut bytes, &record).unwrap();
        assert_eq!(read_record(&bytes, 0), Ok((record, bytes.len())));
        let body = &bytes[LENGTH_BYTES + CHECKSUM_BYTES..];
        assert_eq!(msgpack::decode::<Record>(body).unwrap(), Record::ClusterTime { ms: 0 });
    }

    #[test]
    fn release_0_6_reads_the_revocations_of_a_disk_as_its_flag() {
        let stored = crate::membership::StoredLosses { ttl_ms: 5, losses: Vec::new() };
        let (record, mut bytes) = (Record::Revocations(stored), Vec::new());
        append(&mut bytes, &record).expect("a record");
        assert_eq!(read_record(&bytes, 0), Ok((record, bytes.len())));

        let body = &bytes[LENGTH_BYTES + CHECKSUM_BYTES + 2 * SKIPPED_BY_OLD_RELEASES.len()..];
        assert_eq!(msgpack::decode(body).ok(), Some(Record::HasRevocations));
    }
}
