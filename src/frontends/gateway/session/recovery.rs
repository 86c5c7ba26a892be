//! Decides which earlier publications a new subscription gets: those after the client's position, the last one, or
//! those after a position in its user's record.
use orbweb_config::channels::{Namespace, RecoveryMode};
use orbweb_delivery::event::Recover;
use orbweb_protocol::channel::Channel;
use orbweb_protocol::ids::Position;
use orbweb_protocol::message::Publication;
use orbweb_protocol::peer::{Replay, Subscribed};

use super::entitlement::RemovalCheck;
use super::{Context, SubscribeParams};

/// Where a recoverable subscription starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Start {
    /// At the client's position, or at the end of the stream if it has none.
    Client,
    /// The same once this check has shown that the client is entitled to what it has missed.
    Unchecked(RemovalCheck),
    /// With the last publication, unless the client has it.
    Last,
    /// Where the subscription began, according to the user's record.
    Stored(Position),
    /// The same, for a client whose own position was lost, or is from an earlier subscription.
    Rewound(Position),
    /// At the client's position in its inbox, or else with the first message that no device has received.
    Unread,
}

impl Start {
    /// The start in a namespace, unless the client or its user's record asks for another.
    pub(super) fn default_in(namespace: &Namespace) -> Self {
        match namespace.recovery_mode {
            RecoveryMode::Stream => Self::Client,
            RecoveryMode::Cache => Self::Last,
        }
    }
}

/// Publications that follow the start of a subscription in pages. The shard reads them from the history.
#[derive(Debug, Clone, Copy)]
pub(crate) struct PendingReplay {
    /// The client's position.
    pub(crate) position: Position,
    /// The offset after which the subscription's deliveries begin.
    pub(crate) up_to: u64,
    /// Whether the reply reported a complete recovery. Otherwise expired publications are skipped.
    pub(crate) is_complete: bool,
}

impl PendingReplay {
    /// A replay for a client that has everything up to this position.
    pub(super) fn empty(position: Position) -> Self {
        Self { position, up_to: position.offset, is_complete: true }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.position.offset >= self.up_to
    }
}

/// The earlier publications that a new subscription gets.
#[derive(Debug)]
pub(super) struct Recovery {
    /// The client's position before these publications; `None` if the channel has no stream.
    pub(super) position: Option<Position>,
    /// Its position after `publications`.
    pub(super) reached: Option<Position>,
    pub(super) was_recovering: bool,
    /// Whether the client gets everything that it has missed since its own position.
    pub(super) recovered: bool,
    pub(super) publications: Vec<Publication>,
    pub(super) replay: Option<PendingReplay>,
}

impl SubscribeParams {
    /// The recovery to request from the owner.
    pub(super) fn recover(&self) -> Recover {
        match (self.start, self.from) {
            (Start::Last, _) => Recover::Last,
            (Start::Unchecked(_), _) => Recover::Unknown,
            (Start::Stored(position), Recover::No) | (Start::Rewound(position), _) => {
                Recover::Since(position)
            }
            (Start::Unread, Recover::No) => Recover::Unread(None),
            (Start::Unread, Recover::From(position)) => Recover::Unread(Some(position)),
            (Start::Client | Start::Stored(_) | Start::Unread, from) => from,
        }
    }

    /// Returns to where a stored subscription began, if the client's own position is of no use. Returns whether the
    /// subscription must be requested again.
    pub(super) fn rewind_to_start(&mut self, subscribed: &Subscribed) -> bool {
        let (Start::Stored(start), Some(latest)) = (self.start, subscribed.position) else {
            return false;
        };
        let from = match self.from {
            Recover::From(position) => position,
            Recover::Offset(offset) => Position { offset, ..latest },
            _ => return false,
        };

        // No publication precedes a start at offset 0. After a split brain, comparing the epochs could say otherwise.
        let is_recovered = subscribed.recovered || subscribed.replay.is_some();
        if is_recovered && start.offset == 0 {
            return false;
        }

        // The user was removed and added again, and may not read what lies between. The response is checked, too,
        // because a client can combine an early offset with a later epoch.
        let is_too_early = from < start
            || subscribed.publications.first().is_some_and(|first| first.position() <= start)
            || subscribed.replay.is_some_and(|replay| replay.after < start.offset);

        // Each side of a split brain creates its own empty stream. Only one remains, and the merge may add a gap to it.
        let has_other_stream = from.epoch != latest.epoch || from.epoch != start.epoch;
        let is_lost = !is_recovered && from.offset == 0 && has_other_stream && latest.offset > 0;

        if is_too_early || is_lost {
            self.start = Start::Rewound(start);
        }
        is_too_early || is_lost
    }

    /// Applies the limit of recovery and the subscription's filter to the owner's response.
    pub(super) fn recovery(
        &self,
        subscribed: Subscribed,
        channel: &Channel,
        user: &str,
        ctx: Context<'_>,
    ) -> Recovery {
        let Subscribed { position: latest, mut recovered, mut publications, mut replay, .. } =
            subscribed;
        replay.take_if(|_| latest.is_none());
        recovered |= replay.is_some_and(|replay| replay.is_complete);
        let paged =
            latest.zip(replay).map_or(0, |(latest, it)| latest.offset.saturating_sub(it.after));
        let is_limited =
            matches!(self.recover(), Recover::No | Recover::From(_) | Recover::Offset(_));
        if is_limited
            && publications.len() as u64 + paged > u64::from(ctx.rules.client_limits.recovery_max)
        {
            (recovered, publications, replay) = (false, Vec::new(), None);
            ctx.rules.refusals.record_unmet_request(
                user,
                channel.as_str(),
                "recovery",
                "client.recovery_max",
            );
        }
        if self.start == Start::Last
            && latest.is_some_and(|latest| self.from == Recover::From(latest))
        {
            (recovered, publications) = (true, Vec::new());
        }
        if let Some(filter) = self.delivery_options.as_ref().and_then(|it| it.filter.as_ref()) {
            let unfiltered = publications.len();
            publications.retain(|it| filter.filter.matches(&it.message.tags));
            // An earlier publication may have replaced the value that the client shows.
            recovered &= self.start != Start::Last || publications.len() == unfiltered;
        }
        let replay =
            latest.zip(replay).map(|(latest, Replay { after, is_complete })| PendingReplay {
                position: Position { offset: after, ..latest },
                up_to: latest.offset,
                is_complete,
            });
        let reached = replay.map(|replay| replay.position).or(latest);
        let was_recovering = self.from != Recover::No;
        Recovery {
            position: position_before(reached, &publications),
            reached,
            was_recovering,
            recovered: recovered && was_recovering,
            publications,
            replay,
        }
    }
}

/// The position just before the publications of a reply. Each publication advances the client's position, so a client
/// that disconnects partway recovers correctly. The client has seen every earlier publication on the current epoch's
/// branch; otherwise the reply would include it.
fn position_before(position: Option<Position>, publications: &[Publication]) -> Option<Position> {
    let first = publications.first().map(|publication| publication.offset.saturating_sub(1));
    position.map(|latest| Position { offset: first.unwrap_or(latest.offset), ..latest })
}
