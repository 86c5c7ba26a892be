//! Copies one hash, set, list or sorted set, page by page. The pages go to a temporary key, which then replaces the
//! target's value. So applications never see a part of a collection.
use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;

use super::server::{Command, Server, command};
use orbweb_protocol::collection::CollectionKind;
use orbweb_protocol::value::{KeyGroups, KeySpace, VALUE_BYTES_MAX, ValueKey};
use orbweb_redis::resp::Resp;

/// How many members are requested at once.
const PAGE_MEMBERS: usize = 500;
/// The temporary key of an interrupted copy expires after this time.
const TEMPORARY_TTL: Duration = Duration::from_secs(600);
/// How often a list is copied again after a push with an unknown outcome.
const ATTEMPTS_MAX: usize = 5;

/// The result of copying a collection.
pub(super) enum Copied {
    Yes,
    /// The target has the key, and keeps it.
    Kept,
    /// It has expired or was deleted.
    Gone,
    LeftOut(&'static str),
}

pub(super) struct CollectionCopy<'a> {
    pub(super) source: &'a mut Server,
    pub(super) target: &'a mut Server,
    pub(super) key: &'a Bytes,
    pub(super) kind: CollectionKind,
    pub(super) keep_existing: bool,
}

impl CollectionCopy<'_> {
    pub(super) fn run(mut self) -> anyhow::Result<Copied> {
        let temporary = temporary_key(self.key);
        let outcome = self.copy_through(&temporary);
        self.target.call(command("DEL", &temporary))?;
        outcome
    }

    fn copy_through(&mut self, temporary: &Bytes) -> anyhow::Result<Copied> {
        for _ in 0..ATTEMPTS_MAX {
            if self.keep_existing
                && self.target.call(command("EXISTS", self.key))? == Resp::Integer(1)
            {
                return Ok(Copied::Kept);
            }
            match self.upload(temporary)? {
                Some(Copied::Yes) => return self.publish(temporary),
                Some(outcome) => return Ok(outcome),
                None => self.target.call(command("DEL", temporary))?,
            };
        }
        bail!("the target keeps failing while a list is copied")
    }

    /// Returns `None` if a repeated push has added elements twice.
    fn upload(&mut self, temporary: &Bytes) -> anyhow::Result<Option<Copied>> {
        let (mut cursor, mut count) = (Some(Bytes::from("0")), 0);
        while let Some(from) = cursor.take() {
            let Some((next, items)) = self.read_page(from, count)? else {
                return Ok(Some(Copied::LeftOut("type changed during the copy")));
            };
            if items.iter().any(|item| item.len() > VALUE_BYTES_MAX / 2) {
                return Ok(Some(Copied::LeftOut("member too large")));
            }
            (cursor, count) = (next, count + items.len());
            if !items.is_empty() {
                let added = self.target.call(self.add_command(temporary, items))?;
                self.target.call(expire(temporary, TEMPORARY_TTL.as_millis()))?;
                if self.kind == CollectionKind::List && added != Resp::count(count) {
                    return Ok(None);
                }
            }
        }
        Ok(Some(if count > 0 { Copied::Yes } else { Copied::Gone }))
    }

    /// Returns the next cursor, and the items as a scan has them. `count` items were read before.
    fn read_page(
        &mut self,
        cursor: Bytes,
        count: usize,
    ) -> anyhow::Result<Option<(Option<Bytes>, Vec<Bytes>)>> {
        let number = |number: usize| Bytes::from(number.to_string());
        let scan = |name| {
            [command(name, self.key), vec![cursor.clone(), "COUNT".into(), number(PAGE_MEMBERS)]]
        };
        let request = match self.kind {
            CollectionKind::Hash => scan("HSCAN"),
            CollectionKind::Set => scan("SSCAN"),
            CollectionKind::SortedSet => scan("ZSCAN"),
            CollectionKind::List => {
                [command("LRANGE", self.key), vec![number(count), number(count + PAGE_MEMBERS - 1)]]
            }
        };
        let Resp::Array(reply) = self.source.call(request.concat())? else { return Ok(None) };
        let (next, items) = match &reply[..] {
            [Resp::Bulk(next), Resp::Array(items)] => {
                (Some(next.clone()).filter(|it| it != "0"), items)
            }
            _ => (Some(cursor).filter(|_| reply.len() == PAGE_MEMBERS), &reply),
        };
        let bytes =
            |item: &Resp| if let Resp::Bulk(bytes) = item { Some(bytes.clone()) } else { None };
        Ok(Some((next, items.iter().filter_map(bytes).collect())))
    }

    fn add_command(&self, key: &Bytes, mut items: Vec<Bytes>) -> Command {
        let name = match self.kind {
            CollectionKind::Hash => "HSET",
            CollectionKind::Set => "SADD",
            CollectionKind::List => "RPUSH",
            CollectionKind::SortedSet => {
                for pair in items.chunks_mut(2) {
                    pair.reverse();
                }
                "ZADD"
            }
        };
        [command(name, key), items].concat()
    }

    /// `COPY` carries the TTL, and can be repeated.
    fn publish(&mut self, temporary: &Bytes) -> anyhow::Result<Copied> {
        self.target.call(match self.source.call(command("PTTL", self.key))? {
            Resp::Integer(-1) => command("PERSIST", temporary),
            Resp::Integer(ttl_ms @ 1..) => expire(temporary, ttl_ms),
            _ => return Ok(Copied::Gone),
        })?;
        let mut copy = vec!["COPY".into(), temporary.clone(), self.key.clone()];
        copy.extend((!self.keep_existing).then(|| "REPLACE".into()));
        Ok(match self.target.call(copy)? {
            Resp::Integer(1) => Copied::Yes,
            _ if self.keep_existing => Copied::Kept,
            _ => Copied::Gone,
        })
    }
}

fn expire(key: &Bytes, ttl_ms: impl ToString) -> Command {
    vec!["PEXPIRE".into(), key.clone(), ttl_ms.to_string().into()]
}

/// A new name in the slot of a key, if there is one. The target then copies the collection without moving it.
fn temporary_key(key: &[u8]) -> Bytes {
    let (groups, marker) =
        (KeyGroups::new(&[]), format!("orbweb-copy-{:x}", rand::random::<u64>()));
    let tag_of = |name: &[u8]| {
        let key = groups.place(ValueKey::new(KeySpace::Database(0), name).ok()?);
        Some((key.group(), key.tag().1.to_vec()))
    };
    let names =
        [[key, b":", marker.as_bytes()].concat(), [b"{", key, b"}:", marker.as_bytes()].concat()];
    names.into_iter().find(|name| tag_of(name) == tag_of(key)).unwrap_or(marker.into_bytes()).into()
}
