//! Finds the start of a server-side subscription that the connect reply reported before its owner had responded. The
//! client has no position, but expects all publications since that reply. So the session reads the history backwards
//! to the time of the reply, and subscribes again from there.
use orbweb_delivery::event::{HistoryQuery, Reply, RequestKind};
use orbweb_protocol::ids::Position;
use orbweb_protocol::peer::{Query, Response};

use super::Start;

/// Pages are small, because many clients read one after a failover, and most have missed nothing.
const LAST_PAGE: HistoryQuery =
    HistoryQuery { limit: 16, since: None, reverse: true, bytes: 16 << 10 };

/// The next request of such a subscription.
pub(super) enum LateStart {
    Read(RequestKind),
    Subscribe(Start),
}

impl LateStart {
    /// `None` if the reply needs no further request: the stream is new, or the session retries later.
    pub(super) fn after(reply: &Reply, reported_at_ms: u64) -> Option<Self> {
        let read = |since| {
            Self::Read(RequestKind::Read(Query::History(HistoryQuery { since, ..LAST_PAGE })))
        };
        match reply {
            Reply::Subscribed(subscribed) => (subscribed.position?.offset > 0).then(|| read(None)),
            Reply::Read(page) if let Response::History { publications, position } = &**page => {
                let at = |offset| Position { offset, ..*position };
                // Times aren't sorted: a publication may have waited for the owner while later ones overtook it.
                let missed =
                    publications.iter().rposition(|it| it.message.time_ms >= reported_at_ms);
                let earlier = publications.get(missed.map_or(0, |index| index + 1));
                Some(match (earlier, publications.last()) {
                    (Some(earlier), _) => Self::Subscribe(Start::Stored(at(earlier.offset))),
                    (None, Some(oldest)) => read(Some(at(oldest.offset))),
                    (None, None) => Self::Subscribe(Start::Stored(at(0))),
                })
            }
            _ => None,
        }
    }
}
