//! Verifies a whole backup file, and counts what it contains.
use std::fmt;
use std::fs::File;
use std::io::{BufReader, Seek as _};

use orbweb_protocol::backup::Entry;
use orbweb_protocol::backup::file::{FileError, Header, Reader};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::value::ValueKey;

/// The summary of an intact file.
pub(in crate::cli) struct Contents {
    pub(in crate::cli) header: Header,
    pub(in crate::cli) counts: Counts,
    pub(in crate::cli) file_bytes: u64,
}

/// Counts entries by kind.
#[derive(Default)]
pub(in crate::cli) struct Counts {
    values: u64,
    last_key: Option<ValueKey>,
    jobs: u64,
    publications: u64,
    streams: Adjacent,
    users: Adjacent,
}

/// Counts distinct channels, whose entries are adjacent in a backup.
#[derive(Default)]
struct Adjacent {
    count: u64,
    last: Option<Channel>,
}

/// Reads a file or a pipe from where it is.
pub(in crate::cli) type FileReader<'a> = Reader<BufReader<&'a File>>;

/// Starts to read a file from its beginning.
pub(in crate::cli) fn read_from_start(
    mut file: &File,
) -> Result<(FileReader<'_>, Header), FileError> {
    file.rewind()?;
    Reader::open(BufReader::new(file))
}

impl Contents {
    pub(in crate::cli) fn verify(file: &File) -> Result<Self, FileError> {
        let (reader, header) = read_from_start(file)?;
        Self::read(reader, header, |_, _| {})
    }

    /// Reads to the end. Passes each entry to `inspect`, with the time at which it was read from its cluster.
    pub(in crate::cli) fn read(
        mut reader: FileReader<'_>,
        header: Header,
        mut inspect: impl FnMut(Entry, u64),
    ) -> Result<Self, FileError> {
        let mut counts = Counts::default();
        while let Some(block) = reader.next_block()? {
            for entry in block.entries {
                counts.add(&entry);
                inspect(entry, block.read_at_ms);
            }
        }
        Ok(Self { header, counts, file_bytes: reader.offset() })
    }
}

impl Counts {
    pub(in crate::cli) fn add(&mut self, entry: &Entry) {
        match entry {
            Entry::Value { key, .. } => {
                // A large collection has several entries.
                self.values += u64::from(self.last_key.replace(key.clone()).as_ref() != Some(key));
            }
            Entry::Job { .. } => self.jobs += 1,
            Entry::Publication { channel, .. } => {
                self.publications += 1;
                self.streams.add(channel);
            }
            Entry::Attribute { user, .. }
            | Entry::Subscription { user, .. }
            | Entry::Revocation { user, .. } => self.users.add(user),
        }
    }

    pub(in crate::cli) fn has_users(&self) -> bool {
        self.users.count > 0
    }
}

impl Adjacent {
    fn add(&mut self, channel: &Channel) {
        self.count += u64::from(self.last.replace(channel.clone()).as_ref() != Some(channel));
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (values, jobs) = (plural(self.values, "value"), plural(self.jobs, "job"));
        let publications = plural(self.publications, "publication");
        let (streams, users) =
            (plural(self.streams.count, "stream"), plural(self.users.count, "user"));
        write!(f, "{values}, {jobs}, {publications} in {streams}, {users}")
    }
}

/// A number with a noun whose plural ends in "s".
pub(in crate::cli) fn plural(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
