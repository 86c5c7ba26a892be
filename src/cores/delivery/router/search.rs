//! Goes through all channels with subscribers here, some at a time, so that no client waits for it. The server API asks for
//! channels whose names fit a pattern, and for the number of users and subscriptions.
use std::collections::VecDeque;

use super::Context;
use crate::delivery::event::ErrandId;
use crate::delivery::interest::{CHANNELS_FOUND_MAX, Interest, Interests};
use crate::delivery::pattern::Pattern;
use crate::protocol::channel::Channel;
use crate::protocol::ids::Slot;
use crate::protocol::peer::{Found, FoundChannel, Lane, PeerFrame};
use crate::protocol::time::Millis;

/// How long the API waits when it asks all nodes. Then the answers of the others count without the rest.
pub(super) const NODES_MS: u64 = 2_000;
/// Channels that are looked at before other events have their turn: some 0.05 ms, and less than 2 ms with any pattern.
const CHANNELS_AT_ONCE: usize = 64;
/// Searches that share the turns. The others wait for them.
const AT_ONCE: usize = 8;

/// The things to find.
#[derive(Debug)]
pub(super) enum SearchTarget {
    /// Channels whose names fit.
    Channels(Box<Pattern>, Vec<FoundChannel>),
    /// The number of users with connections, and that of subscriptions.
    Count(u64, u64),
}

#[derive(Debug)]
struct Search {
    /// The node that asks, and its number for the question.
    of: ErrandId,
    wanted: SearchTarget,
    /// The channel that was looked at last.
    last: Option<(Slot, Channel)>,
    since: Millis,
}

/// See the module.
#[derive(Debug, Default)]
pub(in crate::delivery) struct Searches(VecDeque<Search>);

impl SearchTarget {
    /// Looks at a channel. Returns whether the others matter still.
    fn look(&mut self, channel: &Channel, interest: &Interest) -> bool {
        let clients = interest.subscribers.len();
        match self {
            Self::Channels(pattern, found) => {
                if clients > 0 && pattern.fits(channel.as_str()) {
                    let clients = u32::try_from(clients).unwrap_or(u32::MAX);
                    found.push(FoundChannel { channel: channel.clone(), clients });
                }
                found.len() <= CHANNELS_FOUND_MAX
            }
            Self::Count(users, subscriptions) => {
                *users += u64::from(channel.inbox_user().is_some() && clients > 0);
                *subscriptions += clients as u64;
                true
            }
        }
    }

    /// The answer, and the lane for it.
    fn found(self) -> (Found, Lane) {
        match self {
            Self::Channels(_, found) => {
                let few = found.len() <= CHANNELS_FOUND_MAX;
                (Found::Channels(few.then_some(found)), Lane::Bulk)
            }
            Self::Count(users, subscriptions) => {
                (Found::Count { users, subscriptions }, Lane::Data)
            }
        }
    }
}

impl Searches {
    pub(in crate::delivery) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Finds the channels with subscribers here that fit a pattern.
    pub(super) fn find(
        &mut self,
        of: ErrandId,
        pattern: &str,
        interests: &Interests,
        context: &mut Context<'_>,
    ) {
        // The node that asks has checked it.
        let pattern = Pattern::parse(pattern).ok();
        // There may be very many channels, and only one of them has this name.
        let name = pattern.as_ref().and_then(|pattern| Channel::parse(&pattern.name()?).ok());
        let found = match (name, pattern) {
            (None, Some(pattern)) => {
                let wanted = SearchTarget::Channels(Box::new(pattern), Vec::new());
                return self.begin(of, wanted, interests, context);
            }
            (name, _) => {
                let found = name.map(|name| interests.found(context.slot(&name), &name));
                Found::Channels(Some(found.unwrap_or_default()))
            }
        };
        let (to, number) = of;
        context.out.send(to, Lane::Bulk, PeerFrame::Ordered { number, found });
    }

    /// Begins a search, unless it is a repeated question.
    pub(super) fn begin(
        &mut self,
        of: ErrandId,
        wanted: SearchTarget,
        interests: &Interests,
        context: &mut Context<'_>,
    ) {
        if self.0.iter().any(|search| search.of == of) {
            return;
        }
        let (last, since) = (None, context.now);
        self.0.push_back(Search { of, wanted, last, since });
        self.go_on(interests, context);
    }

    /// Forgets the searches whose callers wait no longer, and goes on with another.
    pub(super) fn tick(&mut self, interests: &Interests, context: &mut Context<'_>) {
        self.0.retain(|search| context.now.since(search.since) < NODES_MS);
        self.go_on(interests, context);
    }

    /// Looks at some channels for one of the searches, and answers it if these were the last ones.
    pub(super) fn go_on(&mut self, interests: &Interests, context: &mut Context<'_>) {
        let Some(mut search) = self.0.pop_front() else { return };
        let (mut looked_at, mut ended, mut last) = (0, true, None);
        for (slot, channel, interest) in interests.behind(search.last.as_ref()) {
            if !search.wanted.look(channel, interest) {
                break;
            }
            looked_at += 1;
            if looked_at == CHANNELS_AT_ONCE {
                (ended, last) = (false, Some((slot, channel.clone())));
                break;
            }
        }
        if ended {
            let ((to, number), (found, lane)) = (search.of, search.wanted.found());
            return context.out.send(to, lane, PeerFrame::Ordered { number, found });
        }
        search.last = last;
        let place = self.0.len().min(AT_ONCE - 1);
        self.0.insert(place, search);
    }
}
