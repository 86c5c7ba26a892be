//! Decides whether a client of a dialect may resume a signed channel. A signature admits it from now on. It also gets what
//! it has missed if its earlier subscription would have delivered that: no backend has ended that subscription since.
use crate::dialect::Entitlement;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::message::Publication;
use orbweb_protocol::removal::{Alias, REMOVAL_TTL_MS, is_never_removed};

use super::{Start, SubscribeParams};
use orbweb_delivery::event::Recover;

/// The logs of removals that must be read before a subscription is resumed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct RemovalCheck {
    /// Whose log is read next.
    pub(super) subject: Alias,
    /// The client's present user, if the earlier subscription had another one or none. If neither has one, the removal of
    /// any of the application's users may have meant this client.
    then: Option<Alias>,
    since_ms: u64,
}

impl RemovalCheck {
    /// The check for a client that presents an entitlement; `None` if a removal could have been forgotten by now.
    /// `prefix` is what the application's channels begin with.
    pub(super) fn new(
        earlier: Entitlement,
        user: Option<Alias>,
        prefix: &str,
        channel: &Channel,
        unix_ms: u64,
    ) -> Option<Self> {
        let subject = earlier.user.unwrap_or_else(|| Alias::unidentified_in(channel));
        let then = match (earlier.user, user) {
            (None, None) => Some(Alias::unidentified(prefix)),
            _ => user.filter(|user| *user != subject),
        };
        let is_recent = unix_ms.saturating_sub(earlier.since_ms) < REMOVAL_TTL_MS;
        is_recent.then_some(Self { subject, then, since_ms: earlier.since_ms })
    }

    /// Applies the subject's log to the subscription: it waits for the next log, resumes, or starts with a gap.
    pub(super) fn apply(
        self,
        log: &[Publication],
        channel: &Channel,
        params: &mut SubscribeParams,
    ) {
        params.start = Start::Client;
        if !is_never_removed(log, self.subject, channel, self.since_ms) {
            params.from = Recover::Unknown;
        } else if let Some(subject) = self.then {
            params.start = Start::Unchecked(Self { subject, then: None, ..self });
        }
    }
}
