//! Uploads a stream with its ids, so that readers keep their positions.
use bytes::Bytes;

use super::{CollectionCopy, Stop, TEMPORARY_TTL};
use crate::cli::redis_copy::members::{self, MEMBER_TOO_LARGE, TYPE_CHANGED, expire};
use crate::cli::redis_copy::server::{Command, Refusal, command, unless_too_large};
use orbweb_protocol::collection::CollectionKind::Stream;
use orbweb_protocol::value::VALUE_BYTES_MAX;
use orbweb_redis::resp::Resp;

/// An id, followed by the names and values of the fields.
type Entry = Vec<Bytes>;

impl CollectionCopy<'_> {
    /// Returns the number of entries that were added, up to the last id at the start.
    pub(super) fn upload_stream(
        &mut self,
        upload: &Bytes,
        page_len: usize,
    ) -> anyhow::Result<Result<usize, Stop>> {
        let last_id = match self.last_id()? {
            Ok(Some(id)) => id,
            other => return Ok(other.map(|_| 0)),
        };

        let mut count = 0;
        let mut previous = None::<Bytes>;
        while previous.as_ref() != Some(&last_id) {
            // Redis 5 has no exclusive ranges, so a page starts with the last entry of the previous one.
            let range = vec![
                previous.clone().unwrap_or("-".into()),
                last_id.clone(),
                "COUNT".into(),
                (page_len + 1).to_string().into(),
            ];
            let Some(reply) = unless_too_large(
                self.source.call([command("XRANGE", self.collection.key), range].concat()),
            )?
            else {
                return Ok(Err(Stop::LeftOut(MEMBER_TOO_LARGE)));
            };
            let Some(mut entries) = parse_entries(reply) else {
                return Ok(Err(Stop::LeftOut(TYPE_CHANGED)));
            };
            entries.retain(|entry| Some(&entry[0]) != previous.as_ref());
            if entries.iter().any(|entry| members::size_bytes(Stream, entry) > VALUE_BYTES_MAX) {
                return Ok(Err(Stop::LeftOut(MEMBER_TOO_LARGE)));
            }

            let mut writes: Vec<Command> =
                entries.iter().map(|entry| members::add_command(Stream, upload, entry)).collect();
            if entries.is_empty() {
                // The last entry was deleted, but the stream must not use its id again.
                writes.push(members::add_command(
                    Stream,
                    upload,
                    &[last_id.clone(), Bytes::new(), Bytes::new()],
                ));
                writes.push(vec!["XDEL".into(), upload.clone(), last_id.clone()]);
            }
            count += entries.len();
            previous = Some(entries.last().map_or(&last_id, |entry| &entry[0]).clone());

            writes.extend([expire(upload, TEMPORARY_TTL), command("XLEN", upload)]);
            match self.target.transaction(|| writes.clone()) {
                Ok(replies) if replies.last() == Some(&Resp::count(count)) => {}
                // A repeated transaction finds its ids taken.
                Err(error) if !format!("{error:#}").contains("equal or smaller") => {
                    return Err(error);
                }
                _ => return Ok(Err(Stop::UploadDamaged)),
            }
        }
        Ok(Ok(count.max(1)))
    }

    /// `None` if the stream is gone, or has never had an entry.
    fn last_id(&mut self) -> anyhow::Result<Result<Option<Bytes>, Stop>> {
        let info = match self.source.call(vec![
            "XINFO".into(),
            "STREAM".into(),
            self.collection.key.clone(),
        ]) {
            Ok(Resp::Array(info)) => info,
            Err(error) if !error.is::<Refusal>() => return Err(error),
            _ => return Ok(Err(Stop::LeftOut("stream that XINFO doesn't describe"))),
        };

        let field = |name: &str| {
            info.chunks_exact(2).find(|pair| pair[0] == Resp::bulk(name)).map(|pair| &pair[1])
        };
        Ok(match (field("groups"), field("last-generated-id")) {
            (Some(Resp::Integer(0)), Some(Resp::Bulk(id))) => Ok((id != "0-0").then(|| id.clone())),
            _ => Err(Stop::LeftOut("stream with consumer groups")),
        })
    }
}

fn parse_entries(reply: Resp) -> Option<Vec<Entry>> {
    let Resp::Array(entries) = reply else { return None };
    let parse = |entry| {
        let Resp::Array(parts) = entry else { return None };
        let [Resp::Bulk(id), fields] = <[Resp; 2]>::try_from(parts).ok()? else { return None };
        Some([vec![id], members::items(fields)?].concat())
    };
    entries.into_iter().map(parse).collect()
}
