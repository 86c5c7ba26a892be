//! The backup file. It is stored data: every later version reads it, as `tests/fixtures/backup-*.orbweb` verify.
//!
//! A file is a signature, a 4-byte format number, and frames. A frame is a 4-byte length, an 8-byte checksum, and a
//! record in MessagePack; numbers are little-endian. The records are a [`Header`], any number of [`Block`]s, and an end
//! mark. Each checksum is seeded with the previous one, so a missing, repeated or swapped frame is detected, too.
use std::io::{self, Read, Write};

use serde::{Deserialize, Serialize};
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Entry, InvalidEntry};
use crate::msgpack;

/// The format that this version writes. Increment it with each new kind of [`Entry`], and add a fixture.
pub const FORMAT: u32 = 1;
/// The maximum size of a record. Blocks are much smaller.
pub const RECORD_BYTES_MAX: usize = 64 << 20;
/// The maximum number of MessagePack elements in a record. A block of the smallest entries has less than half as many.
pub const RECORD_ELEMENTS_MAX: usize = 4 << 20;
/// As in PNG, the last bytes reveal a transfer that has converted line endings or encodings.
const SIGNATURE: &[u8; 16] = b"orbweb backup\r\n\n";
/// The part of the signature that such a transfer leaves intact.
const NAME: &[u8] = b"orbweb backup";
/// How many bytes of another kind of file are searched for [`NAME`]. A tar header has 512 to 1,536.
const SNIFF_BYTES: u64 = 2_048;
/// The signatures of compressed files.
const COMPRESSORS: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gzip"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\xfd7zXZ", "xz"),
    (b"BZh", "bzip2"),
    (b"PK\x03\x04", "zip"),
];

/// The first record of a backup file.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Header {
    /// Identifies the backup. A later backup has a larger id.
    pub id: u128,
    /// When the backup started, in Unix milliseconds.
    pub started_at_ms: u64,
    /// The version of Orbweb that wrote the file.
    pub version: String,
    /// The layout of the keys, if a conversion has chosen it: the configuration may then have another. Release 0.5 can't
    /// read this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub layout: Option<crate::value::Layout>,
}

/// Entries that were read at about the same time.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Block {
    /// When they were read, in Unix milliseconds. Their TTLs count from then.
    pub read_at_ms: u64,
    /// In the order in which they must be restored.
    pub entries: Vec<Entry>,
}

#[derive(Serialize, Deserialize)]
enum Record {
    Header(Header),
    Block(Block),
    End,
}

/// Why a file can't be restored. Numbers are byte offsets in the file.
#[derive(Debug, Error)]
pub enum FileError {
    /// The file has no bytes.
    #[error("the file is empty")]
    Empty,
    /// The file is of another kind.
    #[error("not a file that `orbweb backup` has written")]
    NotABackup,
    /// The file starts with the magic bytes of this compression format.
    #[error("the file is compressed with {0}: decompress it first")]
    Compressed(&'static str),
    /// The file is a tar archive.
    #[error("the file is a tar archive: extract the backup first")]
    Archive,
    /// A program has treated the file as text.
    #[error("the file was converted as if it were text: copy the original again, in binary mode")]
    Converted,
    /// A newer version wrote the file.
    #[error("the file has format {0}, but this version reads only formats up to {FORMAT}: upgrade")]
    UnsupportedFormat(u32),
    /// The file ends before its end mark.
    #[error("the file is truncated: it ends after {0} bytes, before its end mark")]
    Truncated(u64),
    /// A frame has a wrong checksum or length, or is out of place.
    #[error("the file is damaged, at byte {0} or in the block that starts there")]
    Damaged(u64),
    /// The file continues after its end mark.
    #[error("the file is damaged: the backup ends after {0} bytes, but other data follows")]
    TrailingData(u64),
    /// The checksum is right, but the record can't be decoded.
    #[error("unknown record at byte {0}: {1}")]
    UnknownRecord(u64, msgpack::DecodeError),
    /// The checksum is right, but an entry is invalid.
    #[error("invalid entry in the block at byte {0}: {1}")]
    Invalid(u64, InvalidEntry),
    /// An I/O error occurred.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Writes a backup file.
#[derive(Debug)]
pub struct Writer<W> {
    out: W,
    checksum: u64,
    offset: u64,
}

impl<W: Write> Writer<W> {
    /// Writes the start of the file.
    pub fn new(mut out: W, header: Header) -> io::Result<Self> {
        out.write_all(SIGNATURE)?;
        out.write_all(&FORMAT.to_le_bytes())?;
        let offset = (SIGNATURE.len() + size_of_val(&FORMAT)) as u64;
        let mut writer = Self { out, checksum: FORMAT.into(), offset };
        writer.write_record(&Record::Header(header))?;
        Ok(writer)
    }

    /// Appends a block as one record. A restore reads the blocks in this order.
    pub fn write(&mut self, block: Block) -> io::Result<()> {
        self.write_record(&Record::Block(block))
    }

    /// Writes the end mark, without which the file is invalid. Returns the size of the file in bytes.
    pub fn finish(mut self) -> io::Result<u64> {
        self.write_record(&Record::End)?;
        self.out.flush().map(|()| self.offset)
    }

    fn write_record(&mut self, record: &Record) -> io::Result<()> {
        let body = rmp_serde::to_vec(record).map_err(io::Error::other)?;
        if body.len() > RECORD_BYTES_MAX {
            return Err(io::Error::other(format!("a block exceeds {RECORD_BYTES_MAX} bytes")));
        }
        self.checksum = xxh3_64_with_seed(&body, self.checksum);
        for part in [&(body.len() as u32).to_le_bytes()[..], &self.checksum.to_le_bytes(), &body] {
            self.out.write_all(part)?;
            self.offset += part.len() as u64;
        }
        Ok(())
    }
}

/// Reads a backup file block by block. The file is known to be intact only after the last block.
#[derive(Debug)]
pub struct Reader<R> {
    input: R,
    checksum: u64,
    offset: u64,
}

impl<R: Read> Reader<R> {
    /// Reads the start of the file.
    pub fn open(input: R) -> Result<(Self, Header), FileError> {
        let mut reader = Self { input, checksum: 0, offset: 0 };
        let mut start = reader.read_up_to(SIGNATURE.len() as u64)?;
        if start.is_empty() || !SIGNATURE.starts_with(&start) {
            start.extend(reader.read_up_to(SNIFF_BYTES)?);
            return Err(identify(&start));
        }
        let format = u32::from_le_bytes(reader.read_array()?);
        if format > FORMAT {
            return Err(FileError::UnsupportedFormat(format));
        }
        reader.checksum = format.into();
        let offset = reader.offset;
        match reader.read_record()? {
            Record::Header(header) => Ok((reader, header)),
            Record::Block(_) | Record::End => Err(FileError::Damaged(offset)),
        }
    }

    /// Returns the next block, with checked entries; `None` at the end of an intact file.
    pub fn next_block(&mut self) -> Result<Option<Block>, FileError> {
        let offset = self.offset;
        match self.read_record()? {
            Record::Block(block) => {
                let checked = block.entries.iter().try_for_each(Entry::check);
                checked.map(|()| Some(block)).map_err(|error| FileError::Invalid(offset, error))
            }
            Record::End if self.read_up_to(1)?.is_empty() => Ok(None),
            Record::End => Err(FileError::TrailingData(self.offset - 1)),
            Record::Header(_) => Err(FileError::Damaged(offset)),
        }
    }

    /// The number of bytes that were read, from the start of the file.
    pub fn offset(&self) -> u64 {
        self.offset
    }

    fn read_record(&mut self) -> Result<Record, FileError> {
        let offset = self.offset;
        let length = u32::from_le_bytes(self.read_array()?) as usize;
        let expected = u64::from_le_bytes(self.read_array()?);
        if length > RECORD_BYTES_MAX {
            return Err(FileError::Damaged(offset));
        }
        let body = self.read_up_to(length as u64)?;
        if body.len() < length {
            return Err(FileError::Truncated(self.offset));
        }
        self.checksum = xxh3_64_with_seed(&body, self.checksum);
        if self.checksum != expected {
            return Err(FileError::Damaged(offset));
        }
        let record = msgpack::decode_bounded(&body, RECORD_ELEMENTS_MAX);
        record.map_err(|error| FileError::UnknownRecord(offset, error))
    }

    fn read_array<const N: usize>(&mut self) -> Result<[u8; N], FileError> {
        self.read_up_to(N as u64)?.try_into().map_err(|_| FileError::Truncated(self.offset))
    }

    fn read_up_to(&mut self, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        self.offset += self.input.by_ref().take(length).read_to_end(&mut bytes)? as u64;
        Ok(bytes)
    }
}

/// Says what a file is that doesn't start with the signature.
fn identify(start: &[u8]) -> FileError {
    // UTF-16 has a zero beside each letter.
    let letters: Vec<u8> = start.iter().copied().filter(|byte| *byte != 0).collect();
    match COMPRESSORS.iter().find(|(signature, _)| start.starts_with(signature)) {
        Some((_, name)) => FileError::Compressed(name),
        None if start.is_empty() => FileError::Empty,
        None if start.get(257..262) == Some(b"ustar") => FileError::Archive,
        // A byte order mark or an empty line may precede the name.
        None if letters.windows(NAME.len()).take(4).any(|it| it == NAME) => FileError::Converted,
        None => FileError::NotABackup,
    }
}

#[cfg(test)]
mod tests;
