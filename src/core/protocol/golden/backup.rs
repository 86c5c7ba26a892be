//! Samples of the requests for backups, which version 5 adds.
use super::*;
use crate::backup::{Cursor, Entry, ExportPage, ExportQuery, Restore};
use crate::value::{KeySpace, ValueKey};

pub(super) fn frames() -> Vec<PeerFrame> {
    let options = ChannelOptions::default();
    let key = ValueKey::new(KeySpace::Variables, b"visits").expect("a short name");
    let queries = [
        Cursor::Start,
        Cursor::AfterValue { key, fingerprint: 99 },
        Cursor::AfterUser(channel()),
        Cursor::AfterPublication { channel: channel(), offset: 3, last: 8 },
    ]
    .map(|from| {
        let query = Query::Export(Box::new(ExportQuery { slot: SLOT, from, only_if_small: true }));
        PeerFrame::Query { number: 4, slot: SLOT, epoch: EPOCH, channel: channel(), options, query }
    });
    let operations = [
        Restore::Publication { message: Arc::default(), ttl_ms: 500, offset: 2, previous: 99 },
        Restore::User(UserChange::Subscribe(channel())),
    ]
    .map(|restore| {
        PeerFrame::Operation(Operation {
            slot: SLOT,
            epoch: EPOCH,
            lowest_pending: 1,
            number: 4,
            channel: channel(),
            options,
            body: OperationBody::Restore(Box::new(restore)),
        })
    });
    // The fixtures of the backup file cover the other entries.
    let entries = vec![Entry::Subscription { user: channel(), channel: channel() }];
    let page = ExportPage { entries, next: Some(Cursor::Start), values_changed: true };
    let response = PeerFrame::Response { number: 4, response: Response::Export(Box::new(page)) };
    queries.into_iter().chain(operations).chain([response]).collect()
}
