//! Answers to questions. Each node at one address finds a part; together, they are written as PHP's `serialize` does.
use std::collections::BTreeSet;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Directory, ListedClient, Name};
use crate::gateway::backlog::REPLY_BYTES_MAX;
use crate::gatewayworker::request::{PhpQuestion, Select, SelectedField, Which};
use crate::php::PhpWriter;

/// Longest piece of an answer that goes to another node at once.
const PIECE_BYTES: usize = 512 * 1024;
/// Longest answer, with the parts of all nodes. Its length goes before it.
const ANSWER_BYTES_MAX: usize = REPLY_BYTES_MAX - size_of::<u32>();

/// The findings of a node for a question.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::gatewayworker) enum PhpAnswer {
    /// A value as PHP writes it. Only the client's own node is asked for one.
    Value(Bytes),
    Count(u64),
    Clients(Vec<u32>),
    /// PHP stops reading at the first client that lacks a field, so these come last.
    Entries {
        complete: WrittenEntries,
        lacking: WrittenEntries,
    },
    Names(BTreeSet<Bytes>),
    /// One for each name in the question.
    Each(Vec<Self>),
    /// More than may go to PHP.
    TooLong,
}

/// Entries of an array as PHP writes them, one behind the other. They may be cut anywhere.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::gatewayworker) struct WrittenEntries {
    count: u64,
    written: Vec<Bytes>,
}

impl WrittenEntries {
    fn append(&mut self, other: Self) {
        self.count = self.count.saturating_add(other.count);
        self.written.extend(other.written);
    }

    fn bytes(&self) -> usize {
        self.written.iter().map(Bytes::len).sum()
    }

    fn pieces(self) -> impl Iterator<Item = Self> {
        let cut = |mut rest: Bytes| {
            std::iter::from_fn(move || {
                let piece = rest.split_to(rest.len().min(PIECE_BYTES));
                (!piece.is_empty()).then_some(piece)
            })
        };
        let pieces = self.written.into_iter().flat_map(cut).enumerate();
        pieces.map(move |(number, piece)| Self {
            count: if number == 0 { self.count } else { 0 },
            written: vec![piece],
        })
    }
}

/// Writes entries.
#[derive(Default)]
struct EntryWriter {
    count: u64,
    writer: PhpWriter,
}

impl EntryWriter {
    fn add(&mut self, client: u32, write: impl FnOnce(&mut PhpWriter)) {
        self.count += 1;
        self.writer.number(client.into());
        write(&mut self.writer);
    }

    fn done(self) -> WrittenEntries {
        WrittenEntries { count: self.count, written: vec![self.writer.done().into()] }
    }
}

impl PhpAnswer {
    /// Adds what another node has found for the same question.
    pub(in crate::gatewayworker) fn add(&mut self, other: Self) {
        match (self, other) {
            (Self::Count(sum), Self::Count(count)) => *sum = sum.saturating_add(count),
            (Self::Clients(all), Self::Clients(clients)) => all.extend(clients),
            (Self::Names(all), Self::Names(names)) => all.extend(names),
            (Self::Each(all), Self::Each(each)) => {
                all.iter_mut().zip(each).for_each(|(found, other)| found.add(other));
            }
            (Self::Entries { complete, lacking }, Self::Entries { complete: c, lacking: l }) => {
                complete.append(c);
                lacking.append(l);
            }
            (found, other @ (Self::Value(_) | Self::TooLong)) => *found = other,
            // Another version may find something else.
            _ => {}
        }
    }

    /// About how long it is in a letter.
    pub(in crate::gatewayworker) fn bytes(&self) -> usize {
        match self {
            Self::Value(value) => value.len(),
            Self::Count(_) | Self::TooLong => 0,
            Self::Clients(clients) => 5 * clients.len(),
            Self::Entries { complete, lacking } => complete.bytes() + lacking.bytes(),
            Self::Names(names) => names.iter().map(|name| 5 + name.len()).sum(),
            Self::Each(each) => each.iter().map(|found| 8 + found.bytes()).sum(),
        }
    }

    /// These findings, or [`Self::TooLong`].
    pub(in crate::gatewayworker) fn within_bounds(self) -> Self {
        if self.bytes() > ANSWER_BYTES_MAX { Self::TooLong } else { self }
    }

    /// Cuts a long answer into pieces. Added to each other in their order, they are the answer.
    pub(in crate::gatewayworker) fn pieces(self) -> Vec<Self> {
        let (complete, lacking) = match self {
            Self::Entries { complete, lacking } => (complete, lacking),
            Self::Names(names) => return pieces_of(names).into_iter().map(Self::Names).collect(),
            short => return vec![short],
        };
        let none = WrittenEntries::default;
        let first = complete.pieces().map(|complete| Self::Entries { complete, lacking: none() });
        let last = lacking.pieces().map(|lacking| Self::Entries { complete: none(), lacking });
        let pieces: Vec<Self> = first.chain(last).collect();
        match pieces.is_empty() {
            true => vec![Self::Entries { complete: none(), lacking: none() }],
            false => pieces,
        }
    }

    /// The answer for PHP; `None` if it is too long.
    pub(in crate::gatewayworker) fn write(&self, question: &PhpQuestion<'_>) -> Option<Vec<u8>> {
        let mut writer = PhpWriter::default();
        match (self, question) {
            (Self::TooLong, _) => return None,
            (
                Self::Each(each),
                PhpQuestion::ClientsOfUsers(names) | PhpQuestion::CountsOfGroups(names),
            ) => {
                writer.array(names.iter().zip(each), |writer, (name, found)| {
                    writer.key(name.as_ref());
                    found.write_to(writer);
                });
            }
            _ => self.write_to(&mut writer),
        }
        Some(writer.done()).filter(|answer| answer.len() <= ANSWER_BYTES_MAX)
    }

    fn write_to(&self, writer: &mut PhpWriter) {
        match self {
            Self::Value(value) => writer.raw(value),
            Self::Count(count) => writer.number(*count),
            Self::Clients(clients) => {
                writer.list(clients.iter(), |writer, client| writer.number((*client).into()));
            }
            Self::Entries { complete, lacking } => {
                let written = complete.written.iter().chain(&lacking.written);
                writer.array_of(complete.count + lacking.count, written);
            }
            // PHP has these names from the keys of an array.
            Self::Names(names) => writer.list(names.iter(), |writer, name| writer.key(name)),
            Self::Each(each) => writer.list(each.iter(), |writer, found| found.write_to(writer)),
            Self::TooLong => {}
        }
    }
}

/// Cuts many names into pieces. There is at least one.
fn pieces_of(names: BTreeSet<Bytes>) -> Vec<BTreeSet<Bytes>> {
    let (mut pieces, mut piece, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    for name in names {
        bytes += name.len();
        piece.insert(name);
        if bytes >= PIECE_BYTES {
            pieces.push(std::mem::take(&mut piece));
            bytes = 0;
        }
    }
    pieces.push(piece);
    pieces
}

impl Directory {
    /// The answer to a question, by this node's clients alone.
    #[cfg(test)]
    pub(in crate::gatewayworker) fn answer(&self, question: &PhpQuestion<'_>) -> Vec<u8> {
        self.find(question).write(question).expect("a short answer")
    }

    /// Finds out what this node's clients add to an answer.
    pub(in crate::gatewayworker) fn find(&self, question: &PhpQuestion<'_>) -> PhpAnswer {
        match question {
            PhpQuestion::Sessions => {
                sessions(self.clients.iter().map(|(number, client)| (*number, &*client.session)))
            }
            PhpQuestion::SessionsOfGroup(group) => {
                sessions(self.groups.of(group).map(|member| (member, self.session(member))))
            }
            PhpQuestion::Session(client) => PhpAnswer::Value(match self.clients.get(client) {
                None => Bytes::from_static(b"N;"),
                Some(ListedClient { session, .. }) if session.is_empty() => {
                    Bytes::from_static(b"a:0:{}")
                }
                Some(ListedClient { session, .. }) => Bytes::copy_from_slice(session),
            }),
            PhpQuestion::IsOnline(client) => PhpAnswer::Count(self.has(*client).into()),
            PhpQuestion::ClientsOfUser(user) => self.clients_of(user),
            PhpQuestion::ClientsOfUsers(users) => {
                PhpAnswer::Each(users.iter().map(|user| self.clients_of(user.as_ref())).collect())
            }
            PhpQuestion::CountOfGroup(b"") => PhpAnswer::Count(self.clients.len() as u64),
            PhpQuestion::CountOfGroup(group) => PhpAnswer::Count(self.groups.count(group)),
            PhpQuestion::CountsOfGroups(groups) => {
                let count = |group: &_| PhpAnswer::Count(self.groups.count(AsRef::as_ref(group)));
                PhpAnswer::Each(groups.iter().map(count).collect())
            }
            PhpQuestion::Groups => {
                let names = self.groups.names();
                PhpAnswer::Names(names.map(|name| Bytes::copy_from_slice(name)).collect())
            }
            PhpQuestion::Select(select) => self.select(select),
        }
    }

    fn clients_of(&self, user: &[u8]) -> PhpAnswer {
        PhpAnswer::Clients(self.users.of(user).collect())
    }

    fn select(&self, select: &Select) -> PhpAnswer {
        let Select { fields, .. } = select;
        let lacks = |client: &ListedClient| {
            fields.0.iter().any(|field| match field {
                SelectedField::Uid => client.user.is_none(),
                SelectedField::Groups => client.groups.is_empty(),
                SelectedField::Session => false,
            })
        };
        let (mut complete, mut lacking) = (EntryWriter::default(), EntryWriter::default());
        let mut add = |number: u32, client: &ListedClient| {
            let entries = if lacks(client) { &mut lacking } else { &mut complete };
            entries.add(number, |writer| {
                writer.array(fields.0.iter(), |writer, field| write_field(writer, client, *field));
            });
        };
        match &select.which {
            None => self.clients.iter().for_each(|(number, client)| add(*number, client)),
            Some(which) => {
                for number in self.fitting(which) {
                    if let Some(client) = self.clients.get(&number) {
                        add(number, client);
                    }
                }
            }
        }
        PhpAnswer::Entries { complete: complete.done(), lacking: lacking.done() }
    }

    /// The clients that fit any of the lists.
    fn fitting(&self, Which { groups, uid, clients }: &Which) -> BTreeSet<u32> {
        let groups = groups.0.iter().flat_map(|group| self.groups.of(group.as_ref()));
        let users = uid.0.iter().flat_map(|user| self.users.of(user.as_ref()));
        groups.chain(users).chain(clients.0.iter().copied()).collect()
    }
}

fn sessions<'a>(clients: impl Iterator<Item = (u32, &'a [u8])>) -> PhpAnswer {
    let mut complete = EntryWriter::default();
    clients.for_each(|(number, session)| complete.add(number, |writer| writer.text(session)));
    PhpAnswer::Entries { complete: complete.done(), lacking: WrittenEntries::default() }
}

fn write_field(writer: &mut PhpWriter, client: &ListedClient, field: SelectedField) {
    match field {
        SelectedField::Uid => {
            writer.text(b"uid");
            match &client.user {
                Some(user) => writer.text(user),
                None => writer.null(),
            }
        }
        SelectedField::Groups => {
            writer.text(b"groups");
            if client.groups.is_empty() {
                return writer.null();
            }
            writer.array(client.groups.iter(), |writer, group: &Name| {
                writer.key(group);
                writer.text(group);
            });
        }
        SelectedField::Session => {
            writer.text(b"session");
            writer.text(&client.session);
        }
    }
}
