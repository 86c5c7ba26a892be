//! The commands that ask all nodes: about the keys of a database, and about subscriptions.
use super::errors::{ANSWER_BYTES_MAX, SYNTAX, long_answer, number, quoted};
use super::resp::Resp;
use super::values::DATABASES;
use super::{RedisParts, glob};
use crate::bus::BusSpace;
use crate::protocol::value::{KeySpace, ValueKey};
use crate::store::{ClearError, Store};

/// `SCAN` looks at no fewer keys: smaller pages cost the cluster as much.
const PAGE_KEYS_MIN: usize = 100;
/// And at about so many at most.
const PAGE_KEYS_MAX: usize = 10_000;
/// Bytes that a name takes in an answer, beside its length.
const NAME_BYTES: usize = 8;

/// A command that asks all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RedisSurvey {
    /// `SCAN`.
    Scan,
    /// `KEYS`.
    Keys,
    /// `DBSIZE`.
    Size,
    /// `FLUSHDB`, or `FLUSHALL`.
    Flush {
        /// Whether it empties all databases.
        all: bool,
    },
    /// `PUBSUB CHANNELS`.
    Channels(BusSpace),
    /// `PUBSUB NUMSUB`.
    Subscribers(BusSpace),
    /// `PUBSUB NUMPAT`.
    Patterns,
}

impl RedisSurvey {
    pub(super) async fn answer(
        self,
        RedisParts { store, bus, .. }: &RedisParts,
        database: u8,
        words: &[&[u8]],
    ) -> Result<Resp, Resp> {
        let space = KeySpace::Database(database);
        if matches!(self, Self::Channels(_) | Self::Subscribers(_) | Self::Patterns) {
            bus.settle().await;
        }
        match self {
            Self::Scan => scan(store, space, words).await,
            Self::Keys => keys(store, space, glob::checked(words[1])?).await,
            Self::Size => Ok(Resp::count(store.count(space).await?)),
            Self::Flush { all: true } => flush(store, 0..DATABASES, words).await,
            Self::Flush { all: false } => flush(store, database..database + 1, words).await,
            Self::Channels(_) if words.len() > 3 => Err(Resp::error(format!(
                "ERR unknown subcommand or wrong number of arguments for '{}'. Try PUBSUB HELP.",
                quoted(words[1])
            ))),
            Self::Channels(space) => {
                let pattern = words.get(2).map(|pattern| glob::checked(pattern)).transpose()?;
                Ok(Resp::Array(bus.names(space, pattern).into_iter().map(Resp::Bulk).collect()))
            }
            Self::Subscribers(space) => {
                let count =
                    |name: &&[u8]| [Resp::bulk(name), Resp::count(bus.subscribers(space, name))];
                Ok(Resp::Array(words[2..].iter().flat_map(count).collect()))
            }
            Self::Patterns => Ok(Resp::count(bus.patterns(BusSpace::Redis))),
        }
    }
}

/// The names of keys that fit a pattern, for an answer.
struct FoundKeys<'a> {
    pattern: &'a [u8],
    names: Vec<Resp>,
    bytes: usize,
}

impl<'a> FoundKeys<'a> {
    fn new(pattern: &'a [u8]) -> Self {
        Self { pattern, names: Vec::new(), bytes: 0 }
    }

    fn look_at(&mut self, keys: Vec<ValueKey>) -> Result<(), Resp> {
        for key in keys {
            if self.pattern == b"*" || glob::fits(self.pattern, key.name()) {
                self.bytes += key.name().len() + NAME_BYTES;
                self.names.push(Resp::Bulk(key.name().clone()));
            }
        }
        (self.bytes <= ANSWER_BYTES_MAX).then_some(()).ok_or_else(long_answer)
    }
}

async fn scan(store: &Store, space: KeySpace, words: &[&[u8]]) -> Result<Resp, Resp> {
    let cursor = str::from_utf8(words[1]).ok().and_then(|text| text.parse().ok());
    let cursor = cursor.ok_or(Resp::fixed_error("ERR invalid cursor"))?;
    let (mut found, mut count, mut wants_strings) = (FoundKeys::new(b"*"), 1, true);
    for option in words[2..].chunks(2) {
        let [name, value] = option else { return Err(SYNTAX) };
        match name.to_ascii_lowercase().as_slice() {
            b"match" => found.pattern = glob::checked(value)?,
            b"count" => count = usize::try_from(number(value)?).unwrap_or(0),
            b"type" => wants_strings = value.eq_ignore_ascii_case(b"string"),
            _ => return Err(SYNTAX),
        }
        if count == 0 {
            return Err(SYNTAX);
        }
    }
    let mut next = 0;
    if wants_strings {
        let page = store.keys(space, cursor, count.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX)).await?;
        next = page.next;
        found.look_at(page.keys)?;
    }
    Ok(Resp::Array(vec![Resp::bulk(next.to_string()), Resp::Array(found.names)]))
}

async fn keys(store: &Store, space: KeySpace, pattern: &[u8]) -> Result<Resp, Resp> {
    let (mut found, mut cursor) = (FoundKeys::new(pattern), 0);
    loop {
        let page = store.keys(space, cursor, PAGE_KEYS_MAX).await?;
        cursor = page.next;
        found.look_at(page.keys)?;
        if cursor == 0 {
            return Ok(Resp::Array(found.names));
        }
    }
}

/// `ASYNC` changes nothing: the keys must be gone before the answer in either case.
async fn flush(
    store: &Store,
    databases: std::ops::Range<u8>,
    words: &[&[u8]],
) -> Result<Resp, Resp> {
    match words {
        [_] => {}
        [_, how] if how.eq_ignore_ascii_case(b"sync") || how.eq_ignore_ascii_case(b"async") => {}
        _ => return Err(SYNTAX),
    }
    let spaces: Vec<_> = databases.map(KeySpace::Database).collect();
    store.clear(&spaces).await.map_err(|ClearError { cause, is_partial }| match is_partial {
        // `TRYAGAIN` would say that nothing has changed.
        true => Resp::error(format!("ERR {cause} (some keys may have been deleted)")),
        false => cause.into(),
    })?;
    Ok(Resp::OK)
}
