//! Goes through all channels with subscribers here, some at a time, so that no client waits for it. The server API asks for
//! channels whose names fit a pattern, and for the number of users and subscriptions.
use std::collections::VecDeque;

use super::Context;
use crate::delivery::event::RemoteRequestId;
use crate::delivery::interest::{Interest, Interests, SEARCH_RESULTS_MAX};
use crate::delivery::pattern::Pattern;
use crate::protocol::channel::Channel;
use crate::protocol::ids::Slot;
use crate::protocol::peer::{ChannelSummary, ControlResult, Lane, PeerFrame};
use crate::protocol::time::Millis;

/// How long the API waits when it asks all nodes. Then the answers of the others count without the rest.
pub(super) const BROADCAST_TIMEOUT_MS: u64 = 2_000;
/// Channels that are looked at before other events have their turn: some 0.05 ms, and less than 2 ms with any pattern.
const CHANNELS_PER_BATCH: usize = 64;
/// Searches that share the turns. The others wait for them.
const CONCURRENT_SEARCHES_MAX: usize = 8;

/// The things to find.
#[derive(Debug)]
pub(super) enum SearchTarget {
    /// Channels whose names fit.
    Channels(Box<Pattern>, Vec<ChannelSummary>),
    /// The number of users with connections, and that of subscriptions.
    Count(u64, u64),
}

#[derive(Debug)]
struct Search {
    /// The node that asks, and its number for the question.
    remote_id: RemoteRequestId,
    target: SearchTarget,
    /// The channel that was looked at last.
    cursor: Option<(Slot, Channel)>,
    started_at: Millis,
}

/// See the module.
#[derive(Debug, Default)]
pub(in crate::delivery) struct Searches(VecDeque<Search>);

impl SearchTarget {
    /// Looks at a channel. Returns whether the others matter still.
    fn visit(&mut self, channel: &Channel, interest: &Interest) -> bool {
        let clients = interest.subscribers.len();
        match self {
            Self::Channels(pattern, matches) => {
                if clients > 0 && pattern.matches(channel.as_str()) {
                    let clients = u32::try_from(clients).unwrap_or(u32::MAX);
                    matches.push(ChannelSummary { channel: channel.clone(), clients });
                }
                matches.len() <= SEARCH_RESULTS_MAX
            }
            Self::Count(users, subscriptions) => {
                *users += u64::from(channel.inbox_user().is_some() && clients > 0);
                *subscriptions += clients as u64;
                true
            }
        }
    }

    /// The answer, and the lane for it.
    fn into_result(self) -> (ControlResult, Lane) {
        match self {
            Self::Channels(_, matches) => {
                let within_limit = matches.len() <= SEARCH_RESULTS_MAX;
                (ControlResult::Channels(within_limit.then_some(matches)), Lane::Bulk)
            }
            Self::Count(users, subscriptions) => {
                (ControlResult::Count { users, subscriptions }, Lane::Data)
            }
        }
    }
}

impl Searches {
    pub(in crate::delivery) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Finds the channels with subscribers here that fit a pattern.
    pub(super) fn find_channels(
        &mut self,
        remote_id: RemoteRequestId,
        pattern: &str,
        interests: &Interests,
        context: &mut Context<'_>,
    ) {
        // The node that asks has checked it.
        let pattern = Pattern::parse(pattern).ok();
        // There may be very many channels, and only one of them has this name.
        let name = pattern.as_ref().and_then(|pattern| Channel::parse(&pattern.literal()?).ok());
        let result = match (name, pattern) {
            (None, Some(pattern)) => {
                let target = SearchTarget::Channels(Box::new(pattern), Vec::new());
                return self.start(remote_id, target, interests, context);
            }
            (name, _) => {
                let result = name.map(|name| interests.search_exact(context.slot(&name), &name));
                ControlResult::Channels(Some(result.unwrap_or_default()))
            }
        };
        let (to, number) = remote_id;
        context.out.send(to, Lane::Bulk, PeerFrame::ControlResult { number, result });
    }

    /// Begins a search, unless it is a repeated question.
    pub(super) fn start(
        &mut self,
        remote_id: RemoteRequestId,
        target: SearchTarget,
        interests: &Interests,
        context: &mut Context<'_>,
    ) {
        if self.0.iter().any(|search| search.remote_id == remote_id) {
            return;
        }
        let (cursor, started_at) = (None, context.now);
        self.0.push_back(Search { remote_id, target, cursor, started_at });
        self.advance(interests, context);
    }

    /// Forgets the searches whose callers wait no longer, and goes on with another.
    pub(super) fn tick(&mut self, interests: &Interests, context: &mut Context<'_>) {
        self.0.retain(|search| context.now.since(search.started_at) < BROADCAST_TIMEOUT_MS);
        self.advance(interests, context);
    }

    /// Looks at some channels for one of the searches, and answers it if these were the last ones.
    pub(super) fn advance(&mut self, interests: &Interests, context: &mut Context<'_>) {
        let Some(mut search) = self.0.pop_front() else { return };
        let (mut scanned, mut finished, mut cursor) = (0, true, None);
        for (slot, channel, interest) in interests.iter_after(search.cursor.as_ref()) {
            if !search.target.visit(channel, interest) {
                break;
            }
            scanned += 1;
            if scanned == CHANNELS_PER_BATCH {
                (finished, cursor) = (false, Some((slot, channel.clone())));
                break;
            }
        }
        if finished {
            let ((to, number), (result, lane)) = (search.remote_id, search.target.into_result());
            return context.out.send(to, lane, PeerFrame::ControlResult { number, result });
        }
        search.cursor = cursor;
        let index = self.0.len().min(CONCURRENT_SEARCHES_MAX - 1);
        self.0.insert(index, search);
    }
}
