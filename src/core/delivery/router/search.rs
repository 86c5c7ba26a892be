//! Incremental searches over all channels with local subscribers, in batches so that clients aren't delayed. The server
//! API uses them to list the channels that match a pattern, and to count users and subscriptions.
use std::collections::VecDeque;

use super::Context;
use crate::event::RemoteRequestId;
use crate::interest::{Interest, InterestCursor, Interests, SEARCH_RESULTS_MAX};
use orbweb_protocol::channel::Channel;
use orbweb_protocol::pattern::Pattern;
use orbweb_protocol::peer::{ChannelSummary, ControlResult, Lane, PeerFrame};
use orbweb_protocol::time::Millis;

/// The timeout of a server API query to all nodes. After it, the API returns the responses that have arrived.
pub(super) const BROADCAST_TIMEOUT_MS: u64 = 2_000;
/// How many channels are scanned before yielding to other events: about 0.05 ms, and less than 2 ms with any pattern.
const CHANNELS_PER_BATCH: usize = 64;
/// How many searches run round-robin. The others wait until these finish.
const CONCURRENT_SEARCHES_MAX: usize = 8;

/// The target of a search, with its result so far.
#[derive(Debug)]
pub(super) enum SearchTarget {
    /// The channels whose names match.
    Channels(Box<Pattern>, Vec<ChannelSummary>),
    /// The number of connected users, and the number of subscriptions.
    Count(u64, u64),
}

/// One scan in progress.
#[derive(Debug)]
struct Search {
    /// The requesting node, and its number for the request.
    remote_id: RemoteRequestId,
    target: SearchTarget,
    /// The last channel scanned.
    cursor: Option<InterestCursor>,
    started_at: Millis,
}

/// The searches in progress.
#[derive(Debug, Default)]
pub(crate) struct Searches(VecDeque<Search>);

impl SearchTarget {
    /// Processes one channel. Returns whether the search must continue.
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

    /// The result, and the lane on which to send it.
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
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Finds the channels that have local subscribers and match a pattern.
    pub(super) fn find_channels(
        &mut self,
        remote_id: RemoteRequestId,
        pattern: &str,
        interests: &Interests,
        context: &mut Context<'_>,
    ) {
        // The requesting node has validated the pattern.
        let pattern = Pattern::parse(pattern).ok();
        // A literal pattern matches only one channel, so a lookup replaces the scan.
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
        let RemoteRequestId { node: to, number } = remote_id;
        context.out.send(to, Lane::Bulk, PeerFrame::ControlResult { number, result });
    }

    /// Starts a search, unless the request is a duplicate.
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

    /// Drops the searches that have timed out, and advances one of the others.
    pub(super) fn tick(&mut self, interests: &Interests, context: &mut Context<'_>) {
        self.0.retain(|search| context.now.since(search.started_at) < BROADCAST_TIMEOUT_MS);
        self.advance(interests, context);
    }

    /// Scans one batch of channels for one search, and sends the result if the search is complete.
    pub(super) fn advance(&mut self, interests: &Interests, context: &mut Context<'_>) {
        let Some(mut search) = self.0.pop_front() else { return };
        let (mut scanned, mut finished, mut cursor) = (0, true, None);
        for (slot, channel, interest) in interests.iter_after(search.cursor.as_ref()) {
            if !search.target.visit(channel, interest) {
                break;
            }
            scanned += 1;
            if scanned == CHANNELS_PER_BATCH {
                (finished, cursor) =
                    (false, Some(InterestCursor { slot, channel: channel.clone() }));
                break;
            }
        }
        if finished {
            let RemoteRequestId { node: to, number } = search.remote_id;
            let (result, lane) = search.target.into_result();
            return context.out.send(to, lane, PeerFrame::ControlResult { number, result });
        }
        search.cursor = cursor;
        let index = self.0.len().min(CONCURRENT_SEARCHES_MAX - 1);
        self.0.insert(index, search);
    }
}
