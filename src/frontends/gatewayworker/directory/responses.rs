//! Responses to queries from PHP. Each node at one address computes a partial result; the merged result is encoded in
//! PHP's `serialize` format.
use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{ClientEntry, Directory, Name};
use crate::request::{PhpQuery, Select, SelectFilter, SelectedField};
use orbweb_gateway::backlog::REPLY_BYTES_MAX;
use orbweb_php::{EMPTY_ARRAY, NULL, PhpWriter};

/// Maximum size of one chunk of a response that is sent to another node.
const CHUNK_BYTES: usize = 512 * 1024;
/// Maximum size of a response, merged from all nodes. A length prefix precedes it.
const RESPONSE_BYTES_MAX: usize = REPLY_BYTES_MAX - size_of::<u32>();

/// One node's result for a query, or several merged results.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum PhpResponse {
    /// A serialized PHP value. Only the client's own node is queried for one.
    Value(Bytes),
    Count(u64),
    Clients(Vec<u32>),
    /// PHP stops reading at the first client with a missing field, so the incomplete entries come last.
    Entries {
        complete: SerializedEntries,
        #[serde(rename = "lacking")]
        incomplete: SerializedEntries,
    },
    Names(BTreeSet<Bytes>),
    /// One result for each name in the query.
    Each(Vec<Self>),
    /// The result exceeds the size limit.
    TooLong,
}

/// Concatenated entries of a serialized PHP array. They may be split at any byte.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SerializedEntries {
    count: u64,
    /// The serialized entries, in chunks.
    written: Vec<Bytes>,
}

impl SerializedEntries {
    fn append(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.written.extend(other.written);
    }

    fn bytes(&self) -> usize {
        self.written.iter().map(Bytes::len).sum()
    }

    fn into_chunks(self) -> impl Iterator<Item = Self> {
        let split = |mut rest: Bytes| {
            std::iter::from_fn(move || {
                let chunk = rest.split_to(rest.len().min(CHUNK_BYTES));
                (!chunk.is_empty()).then_some(chunk)
            })
        };
        let chunks = self.written.into_iter().flat_map(split).enumerate();
        chunks.map(move |(index, chunk)| Self {
            count: if index == 0 { self.count } else { 0 },
            written: vec![chunk],
        })
    }
}

/// Serializes array entries that are keyed by client ID.
#[derive(Default)]
struct EntryWriter {
    count: u64,
    writer: PhpWriter,
}

impl EntryWriter {
    fn add(&mut self, client: u32, write: impl FnOnce(&mut PhpWriter)) {
        self.count += 1;
        self.writer.integer(client.into());
        write(&mut self.writer);
    }

    fn finish(self) -> SerializedEntries {
        SerializedEntries { count: self.count, written: vec![self.writer.finish().into()] }
    }
}

impl PhpResponse {
    /// Merges in another node's result for the same query.
    pub(crate) fn merge(&mut self, other: Self) {
        match (self, other) {
            (Self::Count(sum), Self::Count(count)) => *sum = sum.saturating_add(count),
            (Self::Clients(all), Self::Clients(clients)) => all.extend(clients),
            (Self::Names(all), Self::Names(names)) => all.extend(names),
            (Self::Each(all), Self::Each(each)) => {
                for (result, other) in all.iter_mut().zip(each) {
                    result.merge(other);
                }
            }
            (
                Self::Entries { complete, incomplete },
                Self::Entries { complete: other_complete, incomplete: other_incomplete },
            ) => {
                complete.append(other_complete);
                incomplete.append(other_incomplete);
            }
            (result, other @ (Self::Value(_) | Self::TooLong)) => *result = other,
            // A node of another version may return a different variant.
            _ => {}
        }
    }

    /// The approximate encoded size in bytes.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Self::Value(value) => value.len(),
            Self::Count(_) | Self::TooLong => 0,
            Self::Clients(clients) => 5 * clients.len(),
            Self::Entries { complete, incomplete } => complete.bytes() + incomplete.bytes(),
            Self::Names(names) => names.iter().map(|name| 5 + name.len()).sum(),
            Self::Each(each) => each.iter().map(|result| 8 + result.bytes()).sum(),
        }
    }

    /// Returns this result, or [`Self::TooLong`] if it exceeds the size limit.
    pub(crate) fn enforce_size_limit(self) -> Self {
        if self.bytes() > RESPONSE_BYTES_MAX { Self::TooLong } else { self }
    }

    /// Splits a large response into chunks. Merging them in order restores the response.
    pub(crate) fn into_chunks(self) -> Vec<Self> {
        let (complete, incomplete) = match self {
            Self::Entries { complete, incomplete } => (complete, incomplete),
            Self::Names(names) => return chunk_names(names).into_iter().map(Self::Names).collect(),
            small => return vec![small],
        };
        let empty = SerializedEntries::default;
        let first =
            complete.into_chunks().map(|complete| Self::Entries { complete, incomplete: empty() });
        let last = incomplete
            .into_chunks()
            .map(|incomplete| Self::Entries { complete: empty(), incomplete });
        let chunks: Vec<Self> = first.chain(last).collect();
        match chunks.is_empty() {
            true => vec![Self::Entries { complete: empty(), incomplete: empty() }],
            false => chunks,
        }
    }

    /// Serializes the response for PHP; `None` if it is too large.
    pub(crate) fn serialize_for_php(&self, query: &PhpQuery<'_>) -> Option<Vec<u8>> {
        let mut writer = PhpWriter::default();
        match (self, query) {
            (Self::TooLong, _) => return None,
            (
                Self::Each(each),
                PhpQuery::ClientsOfUsers(names) | PhpQuery::CountsOfGroups(names),
            ) => {
                writer.array(names.iter().zip(each), |writer, (name, result)| {
                    writer.key(name.as_ref());
                    result.write_to(writer);
                });
            }
            _ => self.write_to(&mut writer),
        }
        Some(writer.finish()).filter(|response| response.len() <= RESPONSE_BYTES_MAX)
    }

    fn write_to(&self, writer: &mut PhpWriter) {
        match self {
            Self::Value(value) => writer.raw(value),
            Self::Count(count) => writer.integer(*count),
            Self::Clients(clients) => {
                writer.list(clients.iter(), |writer, client| writer.integer((*client).into()));
            }
            Self::Entries { complete, incomplete } => {
                let serialized = complete.written.iter().chain(&incomplete.written);
                writer.raw_array(complete.count + incomplete.count, serialized);
            }
            // In a PHP gateway these names are array keys, so numeric ones are integers.
            Self::Names(names) => writer.list(names.iter(), |writer, name| writer.key(name)),
            Self::Each(each) => writer.list(each.iter(), |writer, result| result.write_to(writer)),
            Self::TooLong => {}
        }
    }
}

/// Splits a set of names into chunks. Returns at least one.
fn chunk_names(names: BTreeSet<Bytes>) -> Vec<BTreeSet<Bytes>> {
    let (mut chunks, mut chunk, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    for name in names {
        bytes += name.len();
        chunk.insert(name);
        if bytes >= CHUNK_BYTES {
            chunks.push(std::mem::take(&mut chunk));
            bytes = 0;
        }
    }
    chunks.push(chunk);
    chunks
}

impl Directory {
    /// The serialized response to a query, from local clients only.
    #[cfg(test)]
    pub(crate) fn respond(&self, query: &PhpQuery<'_>) -> Vec<u8> {
        self.query(query).serialize_for_php(query).expect("a response within the limit")
    }

    /// Computes this node's partial result for a query.
    pub(crate) fn query(&self, query: &PhpQuery<'_>) -> PhpResponse {
        match query {
            PhpQuery::Sessions => {
                sessions(self.clients.iter().map(|(id, client)| (*id, &*client.session)))
            }
            PhpQuery::SessionsOfGroup(group) => {
                sessions(self.groups.clients(group).map(|member| (member, self.session(member))))
            }
            PhpQuery::Session(client) => PhpResponse::Value(match self.clients.get(client) {
                None => Bytes::from_static(NULL),
                Some(ClientEntry { session, .. }) if session.is_empty() => {
                    Bytes::from_static(EMPTY_ARRAY)
                }
                Some(ClientEntry { session, .. }) => Bytes::copy_from_slice(session),
            }),
            PhpQuery::IsOnline(client) => PhpResponse::Count(self.contains(*client).into()),
            PhpQuery::ClientsOfUser(user) => self.clients_of(user),
            PhpQuery::ClientsOfUsers(users) => {
                PhpResponse::Each(users.iter().map(|user| self.clients_of(user.as_ref())).collect())
            }
            PhpQuery::CountOfGroup(b"") => PhpResponse::Count(self.clients.len() as u64),
            PhpQuery::CountOfGroup(group) => PhpResponse::Count(self.groups.count(group)),
            PhpQuery::CountsOfGroups(groups) => {
                let count = |group: &_| PhpResponse::Count(self.groups.count(AsRef::as_ref(group)));
                PhpResponse::Each(groups.iter().map(count).collect())
            }
            PhpQuery::Groups => {
                let names = self.groups.names();
                PhpResponse::Names(names.map(|name| Bytes::copy_from_slice(name)).collect())
            }
            PhpQuery::Select(select) => self.select(select),
        }
    }

    fn clients_of(&self, user: &[u8]) -> PhpResponse {
        PhpResponse::Clients(self.users.clients(user).collect())
    }

    fn select(&self, select: &Select) -> PhpResponse {
        let Select { fields, .. } = select;
        let misses_field = |client: &ClientEntry| {
            fields.0.iter().any(|field| match field {
                SelectedField::Uid => client.user.is_none(),
                SelectedField::Groups => client.groups.is_empty(),
                SelectedField::Session => false,
            })
        };
        let (mut complete, mut incomplete) = (EntryWriter::default(), EntryWriter::default());
        let mut add = |id: u32, client: &ClientEntry| {
            let entries = if misses_field(client) { &mut incomplete } else { &mut complete };
            entries.add(id, |writer| {
                writer.array(fields.0.iter(), |writer, field| write_field(writer, client, *field));
            });
        };
        match &select.filter {
            None => {
                for (id, client) in &self.clients {
                    add(*id, client);
                }
            }
            Some(filter) => {
                for id in self.matching(filter) {
                    if let Some(client) = self.clients.get(&id) {
                        add(id, client);
                    }
                }
            }
        }
        PhpResponse::Entries { complete: complete.finish(), incomplete: incomplete.finish() }
    }

    /// The clients that match any of the lists.
    fn matching(&self, SelectFilter { groups, uid, clients }: &SelectFilter) -> BTreeSet<u32> {
        let groups = groups.0.iter().flat_map(|group| self.groups.clients(group.as_ref()));
        let users = uid.0.iter().flat_map(|user| self.users.clients(user.as_ref()));
        groups.chain(users).chain(clients.0.iter().copied()).collect()
    }
}

fn sessions<'a>(clients: impl Iterator<Item = (u32, &'a [u8])>) -> PhpResponse {
    let mut complete = EntryWriter::default();
    for (id, session) in clients {
        complete.add(id, |writer| writer.string(session));
    }
    PhpResponse::Entries { complete: complete.finish(), incomplete: SerializedEntries::default() }
}

fn write_field(writer: &mut PhpWriter, client: &ClientEntry, field: SelectedField) {
    match field {
        SelectedField::Uid => {
            writer.string(b"uid");
            match &client.user {
                Some(user) => writer.string(user),
                None => writer.null(),
            }
        }
        SelectedField::Groups => {
            writer.string(b"groups");
            if client.groups.is_empty() {
                return writer.null();
            }
            writer.array(client.groups.iter(), |writer, group: &Name| {
                writer.key(group);
                writer.string(group);
            });
        }
        SelectedField::Session => {
            writer.string(b"session");
            writer.string(&client.session);
        }
    }
}
