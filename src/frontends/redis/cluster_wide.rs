//! Commands that query all nodes, about the keys of a database or about subscriptions.
use super::errors::{REPLY_BYTES_MAX, SYNTAX, integer_arg, partial_error, quoted, reply_too_large};
use super::glob;
use super::remote::{DECLINED, key_of_whole, run_parts_at_owner};
use super::resp::Resp;
use super::values::{
    DATABASES, PartResult, PlanPart, SavedCall, ValueCall, ValueOverlay, read_keys,
};
use orbweb_client::bus::{Bus, BusSpace};
use orbweb_client::store::Store;
use orbweb_ports::yield_if_due;
use orbweb_protocol::value::{KeySpace, StoredValue, ValueKey};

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
            Self::Keys | Self::DbSize
                if let Some(reply) = run_at_once(store, database, args).await? =>
            {
                Ok(reply)
            }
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

    /// Whether it reads or deletes the keys of one database.
    pub(super) fn is_on_database(self) -> bool {
        matches!(self, Self::Scan | Self::Keys | Self::DbSize | Self::Flush { all: false })
    }

    /// Runs the command on an overlay. `None` unless that has the whole database.
    pub(super) fn run_on(
        self,
        values: &mut ValueOverlay,
        database: u8,
        args: &[&[u8]],
    ) -> Option<Resp> {
        let reply = match self {
            Self::DbSize => Ok(Resp::count(values.count_keys(database)?)),
            Self::Flush { all: false } => match check_flush_mode(args) {
                Ok(()) => values.flush(database).map(|()| Ok(Resp::OK))?,
                Err(error) => Err(error),
            },
            Self::Keys => match glob::check_length(args[1]) {
                Ok(pattern) => {
                    let all =
                        ScanOptions { cursor: 0, pattern, count: usize::MAX, wanted_type: None };
                    scan_overlay(values, database, &all)?.map(|(_, names)| names)
                }
                Err(error) => Err(error),
            },
            Self::Scan => match ScanOptions::parse(args) {
                Ok(options) => scan_overlay(values, database, &options)?
                    .map(|(next, names)| Resp::Array(vec![Resp::bulk(next.to_string()), names])),
                Err(error) => Err(error),
            },
            _ => return None,
        };
        Some(reply.unwrap_or_else(|error| error))
    }
}

/// Runs a command at the owner of a whole database, so that it is atomic. `None` for any other database, or after [`DECLINED`].
async fn run_at_once(store: &Store, database: u8, args: &[&[u8]]) -> Result<Option<Resp>, Resp> {
    let layout = store.layout().await?;
    let Some(key) = key_of_whole(&layout, database) else { return Ok(None) };
    let call = SavedCall::new(&ValueCall { args, database, now_ms: 0, layout: &layout.current });
    let results =
        run_parts_at_owner(store, &[key], vec![PlanPart::Database(call)], Vec::new()).await;
    if results.as_ref().err() == Some(&DECLINED) {
        return Ok(None);
    }
    match results?.unwrap_or_default().pop() {
        Some(PartResult::Command(reply, _)) => Ok(Some(reply)),
        _ => Err(orbweb_client::store::StoreError::OutcomeUnknown.into()),
    }
}

/// Returns the next cursor and the names.
fn scan_overlay(
    values: &mut ValueOverlay,
    database: u8,
    options: &ScanOptions<'_>,
) -> Option<Result<(u64, Resp), Resp>> {
    let (slot, mut found, mut examined) =
        (values.slot_cursor()?, MatchingKeys::new(options.pattern), 0);
    let mut cursor = u32::try_from(
        (options.cursor % (1 << orbweb_client::store::CURSOR_POSITION_BITS)).saturating_sub(slot),
    )
    .ok();
    while let Some(from) = cursor.filter(|_| examined < options.count) {
        let (keys, next) = values.list_keys(database, from)?;
        (examined, cursor) = (examined + keys.len(), next);
        for key in keys {
            if options.wanted_type.is_none()
                || values.try_load(&key) && options.accepts(values.value(&key))
            {
                found.add_if_matching(&key);
            }
        }
        if let Err(error) = found.check_size() {
            return Some(Err(error));
        }
    }
    Some(Ok((cursor.map_or(0, |next| slot | u64::from(next)), Resp::Array(found.names))))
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

    fn add_if_matching(&mut self, key: &ValueKey) {
        if self.pattern == b"*" || glob::matches(self.pattern, key.name()) {
            self.bytes += key.name().len() + NAME_OVERHEAD_BYTES;
            self.names.push(Resp::bulk(key.name()));
        }
    }

    fn check_size(&self) -> Result<(), Resp> {
        (self.bytes <= REPLY_BYTES_MAX)
            .then_some(())
            .ok_or_else(|| reply_too_large(REPLY_BYTES_MAX))
    }

    async fn add_matching(&mut self, keys: Vec<ValueKey>) -> Result<(), Resp> {
        for key in keys {
            self.add_if_matching(&key);
            yield_if_due().await;
        }
        self.check_size()
    }
}

/// The arguments of `SCAN`.
struct ScanOptions<'a> {
    cursor: u64,
    pattern: &'a [u8],
    /// How many keys are examined.
    count: usize,
    wanted_type: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    fn parse(args: &[&'a [u8]]) -> Result<Self, Resp> {
        let cursor = str::from_utf8(args[1]).ok().and_then(|text| text.parse().ok());
        let cursor = cursor.ok_or(Resp::static_error("ERR invalid cursor"))?;
        let mut options = Self { cursor, pattern: b"*", count: 1, wanted_type: None };
        for option in args[2..].chunks(2) {
            let [name, value] = option else { return Err(SYNTAX) };
            match name.to_ascii_lowercase().as_slice() {
                b"match" => options.pattern = glob::check_length(value)?,
                b"count" => options.count = usize::try_from(integer_arg(value)?).unwrap_or(0),
                b"type" => options.wanted_type = Some(value),
                _ => return Err(SYNTAX),
            }
            if options.count == 0 {
                return Err(SYNTAX);
            }
        }
        Ok(Self { count: options.count.clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX), ..options })
    }

    /// Whether a value has the wanted type.
    fn accepts(&self, value: Option<&StoredValue>) -> bool {
        let types = value.map(StoredValue::type_name).zip(self.wanted_type);
        types.is_some_and(|(name, wanted)| name.as_bytes().eq_ignore_ascii_case(wanted))
    }
}

async fn scan(store: &Store, space: KeySpace, args: &[&[u8]]) -> Result<Resp, Resp> {
    let options = ScanOptions::parse(args)?;
    let mut page = match store.keys(space, options.cursor, options.count).await {
        // A scan may return a key twice, but must miss none.
        Err(orbweb_client::store::StoreError::LayoutChanged) => {
            store.keys(space, 0, options.count).await?
        }
        page => page?,
    };
    if options.wanted_type.is_some() {
        read_keys(store, std::mem::take(&mut page.keys), false, |key, state| {
            page.keys.extend(options.accepts(state.value.as_ref()).then_some(key));
            Ok(())
        })
        .await?;
    }
    let mut found = MatchingKeys::new(options.pattern);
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
fn check_flush_mode(args: &[&[u8]]) -> Result<(), Resp> {
    match args {
        [_] => Ok(()),
        [_, mode] if mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async") => {
            Ok(())
        }
        _ => Err(SYNTAX),
    }
}

async fn flush(
    store: &Store,
    databases: std::ops::Range<u8>,
    args: &[&[u8]],
) -> Result<Resp, Resp> {
    check_flush_mode(args)?;
    let (is_only_one, mut has_deleted) = (databases.len() == 1, false);
    for database in databases {
        let space = KeySpace::Database(database);
        let flush_one = async {
            // A write to each empty database would make its slot keep a table.
            if !is_only_one && store.keys(space, 0, 1).await?.keys.is_empty() {
                return Ok(());
            }
            if run_at_once(store, database, &[b"flushdb"]).await?.is_none() {
                store.clear(space, &mut has_deleted).await?;
            }
            has_deleted = true;
            Ok(())
        };
        let flushed: Result<(), Resp> = flush_one.await;
        flushed.map_err(|error| match has_deleted {
            true => partial_error(error, "some keys may have been deleted"),
            false => error,
        })?;
    }
    Ok(Resp::OK)
}
