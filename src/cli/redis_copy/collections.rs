//! Copies one large hash, set, list or sorted set, page by page. The pages go to a temporary key, which then replaces
//! the target's value. So applications never see a part of a collection.
mod streams;

use std::time::Duration;

use anyhow::bail;
use bytes::Bytes;

use super::BATCH_BYTES;
use super::members::{self, FIELD_TTLS, MEMBER_TOO_LARGE, SourceCollection, TYPE_CHANGED, expire};
use super::server::{Refusal, Server, command, unless_too_large};
use super::source::Features;
use orbweb_protocol::collection::CollectionKind;
use orbweb_redis::resp::Resp;

/// The maximum number of members that are requested at once.
const PAGE_MEMBERS_MAX: usize = 4_096;
/// The same for the first page, whose members may be much larger than the estimate.
const FIRST_PAGE_MEMBERS_MAX: usize = 128;
/// The temporary key of an interrupted copy expires after this time.
const TEMPORARY_TTL: Duration = Duration::from_secs(600);
/// How often a collection is copied from its start.
const ATTEMPTS_MAX: usize = 5;

/// The result of copying a collection.
pub(super) enum Copied {
    Yes,
    /// It has expired or was deleted.
    Gone,
    LeftOut(&'static str),
}

/// Why an attempt has ended early.
enum Stop {
    LeftOut(&'static str),
    /// Elements were added or removed before the next page, so that their indexes have changed.
    ListShifted,
    /// The target has evicted the pages so far, or a repeated push has added elements twice.
    UploadDamaged,
}

/// The state of one pass over a collection.
struct Pages {
    /// `None` after the last page.
    cursor: Option<Bytes>,
    /// How many members the next page should have.
    page_members: usize,
    /// The number of items so far, and the last one.
    count: usize,
    last: Option<Bytes>,
}

pub(super) struct CollectionCopy<'a> {
    pub(super) source: &'a mut Server,
    pub(super) features: Features,
    pub(super) target: &'a mut Server,
    pub(super) collection: SourceCollection<'a>,
}

impl CollectionCopy<'_> {
    pub(super) fn run(mut self) -> anyhow::Result<Copied> {
        let key = self.collection.key;
        let temporary = members::temporary_key(key);
        let outcome = self.copy_through(&temporary);
        let deleted = self.target.call(command("DEL", &temporary));
        if let Some(outcome) = outcome? {
            return deleted.map(|_| outcome);
        }
        // No other name is in the key's slot, and the collection is too large to be moved between slots. So the
        // pages go to the key itself.
        let outcome = self.copy_through(key);
        if !matches!(outcome, Ok(Some(Copied::Yes))) {
            self.target.call(command("DEL", key))?;
        }
        Ok(outcome?.unwrap_or(Copied::Gone))
    }

    /// Returns `None` if the target refuses to copy the upload to the key.
    fn copy_through(&mut self, upload: &Bytes) -> anyhow::Result<Option<Copied>> {
        let mut stop = Stop::UploadDamaged;
        for _ in 0..ATTEMPTS_MAX {
            self.target.call(command("DEL", upload))?;
            stop = match self.upload(upload)? {
                Ok(0) => return Ok(Some(Copied::Gone)),
                Ok(_) => match self.publish(upload) {
                    Ok(None) => Stop::UploadDamaged,
                    Err(error) if error.is::<Refusal>() && upload != self.collection.key => {
                        return Ok(None);
                    }
                    published => return published,
                },
                Err(Stop::LeftOut(reason)) => return Ok(Some(Copied::LeftOut(reason))),
                Err(stop) => stop,
            };
        }
        match stop {
            Stop::ListShifted => Ok(Some(Copied::LeftOut("list keeps changing"))),
            _ => bail!("the target keeps failing, or evicts the key while it is copied"),
        }
    }

    /// Returns the number of items.
    fn upload(&mut self, upload: &Bytes) -> anyhow::Result<Result<usize, Stop>> {
        let SourceCollection { key, kind, len, bytes } = self.collection;
        let page_members = (len * BATCH_BYTES / bytes.max(1)).clamp(1, FIRST_PAGE_MEMBERS_MAX);
        if kind == CollectionKind::Stream {
            return self.upload_stream(upload, page_members);
        }

        let mut pages = Pages { cursor: Some("0".into()), page_members, count: 0, last: None };
        while let Some(cursor) = pages.cursor.clone() {
            let items = match self.read_page(cursor, &mut pages)? {
                Ok(items) if items.is_empty() => continue,
                Ok(items) => items,
                Err(stop) => return Ok(Err(stop)),
            };
            if members::has_too_large_member(kind, &items) {
                return Ok(Err(Stop::LeftOut(MEMBER_TOO_LARGE)));
            } else if self.features.has_field_ttls && kind == CollectionKind::Hash {
                let ttls = self.source.call(members::field_ttls_command(key, &items))?;
                if members::has_field_ttl(&ttls) {
                    return Ok(Err(Stop::LeftOut(FIELD_TTLS)));
                }
            }
            let page: Vec<_> = members::members(kind, &items).collect();
            for batch in members::batches(&page, |member| members::size_bytes(kind, member)) {
                if !self.append(upload, &batch.concat(), &mut pages.count)? {
                    return Ok(Err(Stop::UploadDamaged));
                }
            }
        }
        Ok(Ok(pages.count))
    }

    /// Returns the next items, which may be none, and chooses the size of the page after them.
    fn read_page(
        &mut self,
        cursor: Bytes,
        pages: &mut Pages,
    ) -> anyhow::Result<Result<Vec<Bytes>, Stop>> {
        let SourceCollection { key, kind, .. } = self.collection;
        let number = |number: usize| Bytes::from(number.to_string());
        let scan = |name| {
            vec![name, key.clone(), cursor.clone(), "COUNT".into(), number(pages.page_members)]
        };
        let request = match kind {
            CollectionKind::Stream => unreachable!("entries have no fixed number of items"),
            CollectionKind::Hash => scan("HSCAN".into()),
            CollectionKind::Set => scan("SSCAN".into()),
            CollectionKind::SortedSet => scan("ZSCAN".into()),
            // A page starts with the last element of the previous one.
            CollectionKind::List => {
                let range = [pages.count.saturating_sub(1), pages.count + pages.page_members - 1];
                [command("LRANGE", key), range.map(number).into()].concat()
            }
        };
        let items = match unless_too_large(self.source.call(request))? {
            None if pages.page_members == 1 => return Ok(Err(Stop::LeftOut(MEMBER_TOO_LARGE))),
            None => {
                pages.page_members = 1;
                return Ok(Ok(Vec::new()));
            }
            Some(reply) if kind == CollectionKind::List => pages.take_elements(reply),
            Some(reply) => pages.take_scanned(reply),
        };
        if let Ok(items) = &items {
            let fitting =
                pages.page_members * BATCH_BYTES / members::size_bytes(kind, items).max(1);
            pages.page_members = fitting.clamp(1, PAGE_MEMBERS_MAX.min(2 * pages.page_members));
        }
        Ok(items)
    }

    /// Adds items to the `count` that the upload has. Returns false if it had others.
    fn append(
        &mut self,
        upload: &Bytes,
        items: &[Bytes],
        count: &mut usize,
    ) -> anyhow::Result<bool> {
        let (kind, renew) = (self.collection.kind, expire(upload, TEMPORARY_TTL));
        let replies = self.target.transaction(|| {
            vec![renew.clone(), members::add_command(kind, upload, items), renew.clone()]
        })?;
        let is_first = *count == 0;
        *count += items.len();
        Ok(match &replies[..] {
            [_, length, _] if kind == CollectionKind::List => *length == Resp::count(*count),
            [existed, ..] => is_first || *existed == Resp::Integer(1),
            [] => false,
        })
    }

    /// `COPY` carries the TTL, and can be repeated. Returns `None` if the upload has vanished.
    fn publish(&mut self, upload: &Bytes) -> anyhow::Result<Option<Copied>> {
        let key = self.collection.key;
        let set_ttl = match self.source.call(command("PTTL", key))? {
            Resp::Integer(-1) => command("PERSIST", upload),
            Resp::Integer(ttl_ms @ 1..) => expire(upload, Duration::from_millis(ttl_ms as u64)),
            _ => return Ok(Some(Copied::Gone)),
        };
        self.target.call(set_ttl)?;

        let copy = vec!["COPY".into(), upload.clone(), key.clone(), "REPLACE".into()];
        let publish = if upload == key { command("EXISTS", key) } else { copy };
        Ok((self.target.call(publish)? == Resp::Integer(1)).then_some(Copied::Yes))
    }
}

impl Pages {
    fn take_scanned(&mut self, reply: Resp) -> Result<Vec<Bytes>, Stop> {
        let Resp::Array(reply) = reply else { return Err(Stop::LeftOut(TYPE_CHANGED)) };
        let Ok([Resp::Bulk(next), items]) = <[Resp; 2]>::try_from(reply) else {
            return Err(Stop::LeftOut(TYPE_CHANGED));
        };
        self.cursor = Some(next).filter(|next| next != "0");
        members::items(items).ok_or(Stop::LeftOut(TYPE_CHANGED))
    }

    fn take_elements(&mut self, reply: Resp) -> Result<Vec<Bytes>, Stop> {
        let mut elements = members::items(reply).ok_or(Stop::LeftOut(TYPE_CHANGED))?.into_iter();
        if self.last.is_some() && elements.next() != self.last {
            return Err(Stop::ListShifted);
        }
        let elements: Vec<_> = elements.collect();
        self.cursor.take_if(|_| elements.len() < self.page_members);
        self.last = elements.last().cloned();
        Ok(elements)
    }
}
