//! A page: sorted entries in one immutable buffer. An entry is the lengths of its key and its value as varints, followed
//! by both. Pages are stored data, and travel between nodes.
use std::ops::Range;

use bytes::Bytes;

/// The maximum size of a page with several entries. Each change copies one page.
pub(super) const PAGE_BYTES_MAX: usize = 1 << 10;

/// One or more entries.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Page {
    bytes: Bytes,
    len: usize,
    /// The [`key_prefix`] of the first key.
    prefix: u64,
}

/// An entry that is borrowed from its page.
#[derive(Clone, Copy, Debug)]
pub(in crate::collection) struct Entry<'a> {
    pub(in crate::collection) key: &'a [u8],
    pub(in crate::collection) value: &'a [u8],
    page: &'a Bytes,
}

impl Entry<'_> {
    /// A part of the key or of the value, without a copy.
    pub(in crate::collection) fn share(&self, part: &[u8]) -> Bytes {
        self.page.slice_ref(part)
    }
}

impl Page {
    fn new(bytes: Bytes, len: usize) -> Self {
        let prefix = read_entry(&mut &bytes[..]).map_or(0, |(key, _)| key_prefix(key));
        Self { bytes, len, prefix }
    }

    /// A page of one entry, whose value is the concatenation of some parts.
    pub(super) fn of_entry(key: &[u8], value: &[&[u8]]) -> Self {
        let mut bytes = Vec::with_capacity(entry_size(key, value));
        write_entry(key, value, &mut bytes);
        Self::new(bytes.into(), 1)
    }

    /// Checks the framing of an untrusted page, but not the order of its keys.
    pub(super) fn parse(bytes: Bytes) -> Option<Self> {
        let (mut rest, mut len) = (&bytes[..], 0);
        while !rest.is_empty() {
            read_entry(&mut rest)?;
            len += 1;
        }
        (len == 1 || len > 1 && bytes.len() <= PAGE_BYTES_MAX).then(|| Self::new(bytes, len))
    }

    /// The number of entries.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The size in bytes.
    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn prefix(&self) -> u64 {
        self.prefix
    }

    pub(super) fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let (mut rest, page) = (&self.bytes[..], &self.bytes);
        std::iter::from_fn(move || {
            read_entry(&mut rest).map(|(key, value)| Entry { key, value, page })
        })
    }

    pub(super) fn joined(&self, right: &Self) -> Self {
        let bytes = [&self.bytes[..], &right.bytes].concat().into();
        Self::new(bytes, self.len + right.len)
    }

    /// The pages that result from replacing some entries. If they don't fit into one page, the entries before and after
    /// the change are separate pages. So a large entry is never copied for a change of its neighbour.
    pub(super) fn splice(
        self,
        ranks: Range<usize>,
        new: Option<Self>,
    ) -> impl Iterator<Item = Self> {
        let before = skip_entries(&self.bytes, ranks.start);
        let after = skip_entries(before, ranks.len());
        let before = &self.bytes[..self.size() - before.len()];
        let (middle, middle_len) = new.as_ref().map_or((&[][..], 0), |new| (&new.bytes, new.len));
        let page = |parts: &[&[u8]], len| (len > 0).then(|| Self::new(parts.concat().into(), len));
        let side =
            |bytes, len| if len == self.len { Some(self.clone()) } else { page(&[bytes], len) };
        let pages = match before.len() + middle.len() + after.len() {
            ..=PAGE_BYTES_MAX => {
                [page(&[before, middle, after], self.len - ranks.len() + middle_len), None, None]
            }
            _ => [side(before, ranks.start), new, side(after, self.len - ranks.end)],
        };
        pages.into_iter().flatten()
    }
}

/// Packs sorted entries into full pages.
#[derive(Default)]
pub(super) struct PageBuilder {
    bytes: Vec<u8>,
    len: usize,
}

impl PageBuilder {
    /// Adds an entry. If it doesn't fit, it starts a new page, and the previous one is returned.
    pub(super) fn push(&mut self, key: &[u8], value: &[&[u8]]) -> Option<Page> {
        let fits = self.bytes.len() + entry_size(key, value) <= PAGE_BYTES_MAX;
        let full = if fits { None } else { self.finish() };
        write_entry(key, value, &mut self.bytes);
        self.len += 1;
        full
    }

    /// Takes the current page, unless it is empty.
    pub(super) fn finish(&mut self) -> Option<Page> {
        let len = std::mem::take(&mut self.len);
        let page = (len > 0).then(|| Page::new(Bytes::copy_from_slice(&self.bytes), len));
        self.bytes.clear();
        page
    }
}

/// The first eight bytes of a key, padded with zeros. If the prefixes of two keys differ, they have the keys' order.
pub(super) fn key_prefix(key: &[u8]) -> u64 {
    let padded = || std::array::from_fn(|index| key.get(index).copied().unwrap_or(0));
    u64::from_be_bytes(key.first_chunk().copied().unwrap_or_else(padded))
}

fn entry_size(key: &[u8], value: &[&[u8]]) -> usize {
    let with_varint = |len: usize| len + (len | 1).ilog2() as usize / 7 + 1;
    with_varint(key.len()) + with_varint(value.iter().map(|part| part.len()).sum())
}

fn write_entry(key: &[u8], value: &[&[u8]], out: &mut Vec<u8>) {
    write_varint(key.len() as u64, out);
    write_varint(value.iter().map(|part| part.len() as u64).sum(), out);
    out.extend_from_slice(key);
    for part in value {
        out.extend_from_slice(part);
    }
}

fn skip_entries(mut bytes: &[u8], count: usize) -> &[u8] {
    for _ in 0..count {
        read_entry(&mut bytes);
    }
    bytes
}

fn read_entry<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (key_len, value_len) = (read_varint(bytes)?, read_varint(bytes)?);
    let key = bytes.split_off(..usize::try_from(key_len).ok()?)?;
    Some((key, bytes.split_off(..usize::try_from(value_len).ok()?)?))
}

/// Writes seven bits per byte, the lowest first. The high bit says that another byte follows.
pub(in crate::collection) fn write_varint(mut number: u64, out: &mut impl Extend<u8>) {
    while number >= 0x80 {
        out.extend([number as u8 | 0x80]);
        number >>= 7;
    }
    out.extend([number as u8]);
}

pub(in crate::collection) fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let (mut number, mut shift) = (0, 0);
    loop {
        let byte = *bytes.split_off_first()?;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte < 0x80 {
            return Some(number);
        }
        shift += 7;
    }
}
