//! Commands that query all nodes, about the keys of a database or about subscriptions.
use super::errors::{REPLY_BYTES_MAX, SYNTAX, integer_arg, quoted, reply_too_large};
use super::glob;
use super::resp::Resp;
use super::values::{DATABASES, read_keys};
use orbweb_client::bus::{Bus, BusSpace};
use orbweb_client::store::{ClearError, Store};
use orbweb_ports::yield_if_due;
use orbweb_protocol::value::{KeySpace, ValueKey};

/// Minimum number of keys that `SCAN` examines. Smaller pages cost the cluster just as much.
const PAGE_KEYS_MIN: usize = 100;
/// Approximate maximum number of keys that `SCAN` examines.
const PAGE_KEYS_MAX: usize = 10_000;
/// Encoding overhead per key name in a reply.
const NAME_OVERHEAD_BYTES: usize = 8;

/// A command that queries all nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClusterWideCommand {
    /// `SCAN`: one page of a database's keys.
    Scan,
    /// `KEYS`: all keys of a database that match a pattern.
    Keys,
    /// `DBSIZE`: the number of keys in a database.
    DbSize,
    /// `FLUSHDB` or `FLUSHALL`.
    Flush {
        /// Whether all databases are flushed.
        all: bool,
    },
    /// `PUBSUB CHANNELS`.
    Channels(BusSpace),
    /// `PUBSUB NUMSUB`.
    NumSub(BusSpace),
    /// `PUBSUB NUMPAT`.
    NumPat,
}

impl ClusterWideCommand {
    pub(super) async fn execute(
        self,
        store: &Store,
        bus: &Bus,
        database: u8,
        args: &[&[u8]],
    ) -> Result<Resp, Resp> {
        let space = KeySpace::Database(database);
        if matches!(self, Self::Channels(_) | Self::NumSub(_) | Self::NumPat) {
            bus.sync().await;
        }
        match self {
            Self::Scan => scan(store, space, args).await,
            Self::Keys => keys(store, space, glob::check_length(args[1])?).await,
            Self::DbSize => Ok(Resp::count(store.count(space).await?)),
            Self::Flush { all: true } => flush(store, 0..DATABASES, args).await,
            Self::Flush { all: false } => flush(store, database..database + 1, args).await,
            Self::Channels(_) if args.len() > 3 => Err(Resp::error(format!(
                "ERR unknown subcommand or wrong number of arguments for '{}'. Try PUBSUB HELP.",
                quoted(args[1])
            ))),
            Self::Channels(space) => {
                let pattern = args.get(2).map(|pattern| glob::check_length(pattern)).transpose()?;
                Ok(Resp::Array(
                    bus.names(space, pattern).await.into_iter().map(Resp::Bulk).collect(),
                ))
            }
            Self::NumSub(space) => {
                let mut counts = Vec::new();
                for name in &args[2..] {
                    counts
                        .extend([Resp::bulk(name), Resp::count(bus.subscriber_count(space, name))]);
                    yield_if_due().await;
                }
                Ok(Resp::Array(counts))
            }
            Self::NumPat => Ok(Resp::count(bus.pattern_count(BusSpace::Redis))),
        }
    }
}

/// Collects the key names that match a pattern, for a reply.
struct MatchingKeys<'a> {
    pattern: &'a [u8],
    names: Vec<Resp>,
    bytes: usize,
}

impl<'a> MatchingKeys<'a> {
    fn new(pattern: &'a [u8]) -> Self {
        Self { pattern, names: Vec::new(), bytes: 0 }
    }

    async fn add_matching(&mut self, keys: Vec<ValueKey>) -> Result<(), Resp> {
        for key in keys {
            if self.pattern == b"*" || glob::matches(self.pattern, key.name()) {
                self.bytes += key.name().len() + NAME_OVERHEAD_BYTES;
                self.names.push(Resp::bulk(key.name()));
            }
            yield_if_due().await;
        }
        (self.bytes <= REPLY_BYTES_MAX).then_some(()).ok_or_else(reply_too_large)
    }
}

async fn scan(store: &Store, space: KeySpace, args: &[&[u8]]) -> Result<Resp, Resp> {
    let cursor = str::from_utf8(args[1]).ok().and_then(|text| text.parse().ok());
    let cursor = cursor.ok_or(Resp::static_error("ERR invalid cursor"))?;
    let (mut found, mut count, mut wanted_type) = (MatchingKeys::new(b"*"), 1, None);
    for option in args[2..].chunks(2) {
        let [name, value] = option else { return Err(SYNTAX) };
        match name.to_ascii_lowercase().as_slice() {
            b"match" => found.pattern = glob::check_length(value)?,
            b"count" => count = usize::try_from(integer_arg(value)?).unwrap_or(0),
            b"type" => wanted_type = Some(*value),
            _ => return Err(SYNTAX),
        }
        if count == 0 {
            return Err(SYNTAX);
        }
    }
    let mut page = store.keys(space, cursor, count.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX)).await?;
    if let Some(wanted) = wanted_type {
        read_keys(store, std::mem::take(&mut page.keys), false, |key, state| {
            let has_type = state
                .value
                .is_some_and(|it| it.type_name().as_bytes().eq_ignore_ascii_case(wanted));
            page.keys.extend(has_type.then_some(key));
            Ok(())
        })
        .await?;
    }
    found.add_matching(page.keys).await?;
    Ok(Resp::Array(vec![Resp::bulk(page.next.to_string()), Resp::Array(found.names)]))
}

async fn keys(store: &Store, space: KeySpace, pattern: &[u8]) -> Result<Resp, Resp> {
    let (mut found, mut cursor) = (MatchingKeys::new(pattern), 0);
    loop {
        let page = store.keys(space, cursor, PAGE_KEYS_MAX).await?;
        cursor = page.next;
        found.add_matching(page.keys).await?;
        if cursor == 0 {
            return Ok(Resp::Array(found.names));
        }
    }
}

/// `ASYNC` has no effect: the keys must be deleted before the reply in either mode.
async fn flush(
    store: &Store,
    databases: std::ops::Range<u8>,
    args: &[&[u8]],
) -> Result<Resp, Resp> {
    match args {
        [_] => {}
        [_, mode] if mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async") => {}
        _ => return Err(SYNTAX),
    }
    let spaces: Vec<_> = databases.map(KeySpace::Database).collect();
    store.clear(&spaces).await.map_err(|ClearError { cause, is_partial }| match is_partial {
        // `TRYAGAIN` would imply that nothing has changed.
        true => Resp::error(format!("ERR {cause} (some keys may have been deleted)")),
        false => cause.into(),
    })?;
    Ok(Resp::OK)
}
