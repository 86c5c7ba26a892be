//! The users in channels, for subscribers that are told of users and not of connections. A shard has a list for each
//! channel with such subscribers. A list begins with the presence that the owner of the channel knows, and follows the
//! clients that join and leave. If the owner dies, nobody tells of the clients that were on its node. So the shard compares
//! the owner's count with its own from time to time, and less often the whole list.
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use super::requests::CoreRequests;
use crate::delivery::event::Reply;
use crate::gateway::connection::ConnectionKey;
use crate::gateway::rules::Rules;
use crate::gateway::session::Joined;
use crate::gateway::wheel::TICKS_PER_SECOND;
use crate::memory::{Memory, MemoryPart, Meter};
use crate::ownership::audience::PRESENT_MAX;
use crate::protocol::channel::Channel;
use crate::protocol::message::{ClientInfo, Message};
use crate::protocol::peer::{Answer, Query};

mod list;

pub(super) use list::MemberChange;
use list::MemberList;

/// The pause between two looks at the owner's count.
const CHECK_TICKS: u64 = 5 * TICKS_PER_SECOND;
/// The pause before the second look, if the counts differ. By then, a new owner has heard of the clients of all nodes.
const DOUBT_TICKS: u64 = 2 * TICKS_PER_SECOND;
/// The pause between two looks at the whole list. The counts agree if as many clients came unseen as have left so.
const WHOLE_TICKS: u64 = 60 * TICKS_PER_SECOND;

/// A client whose subscription has begun, and that waits for the list.
#[derive(Debug)]
pub(super) struct Newcomer {
    pub(super) key: ConnectionKey,
    pub(super) joined: Joined,
    /// Its messages that come behind the list. Empty unless it wants the last event.
    pub(super) behind: Vec<u8>,
}

/// The clients that wait for the list of one channel.
#[derive(Debug, Default)]
pub(super) struct Newcomers {
    pub(super) all: Vec<Newcomer>,
    /// The last event since the first of them came.
    pub(super) last: Option<Arc<Message>>,
}

/// A list that is the same as the owner's now.
#[derive(Debug)]
pub(super) struct RenewedList {
    pub(super) channel: Channel,
    /// The users who came or left without a word.
    pub(super) missed: Vec<MemberChange>,
}

/// See the module.
#[derive(Debug)]
pub(super) struct MemberLists {
    channels: HashMap<Channel, WatchedChannel>,
    /// The questions that the cores haven't answered.
    pub(super) asked: HashMap<u64, Channel>,
    /// The channels whose whole lists must be asked for.
    wanted: Vec<Channel>,
    /// How many newcomers wait in all channels.
    waiting: usize,
    meter: Meter,
}

#[derive(Debug, Default)]
struct WatchedChannel {
    list: MemberList,
    newcomers: Newcomers,
    /// The places of the connections that are told.
    subscribers: HashSet<usize>,
    /// Whether the owner's last count was another one.
    is_doubtful: bool,
    /// The tick of the next look at the owner's count.
    next_count: u64,
    /// The tick of the next look at its whole list.
    next_whole: u64,
}

impl WatchedChannel {
    /// Takes the owner's count. Returns whether the whole list must be compared.
    fn compare(&mut self, clients: u64, now: u64) -> bool {
        // The owner shows no more than so many.
        if clients > PRESENT_MAX as u64 {
            return false;
        }
        let differs = clients != self.list.clients as u64;
        self.is_doubtful = differs && !self.is_doubtful;
        if self.is_doubtful {
            self.next_count = now + DOUBT_TICKS;
            return false;
        }
        differs || self.next_whole <= now
    }
}

impl MemberLists {
    pub(super) fn new(memory: &Memory) -> Self {
        let (channels, asked, wanted) = Default::default();
        Self { channels, asked, wanted, waiting: 0, meter: memory.meter(MemoryPart::Clients) }
    }

    /// Lets a client wait for the list of its channel. Returns whether that is there already.
    pub(super) fn enter(&mut self, newcomer: Newcomer, now: u64) -> bool {
        let channel = newcomer.joined.channel.clone();
        let new = || WatchedChannel { next_count: now + CHECK_TICKS, ..WatchedChannel::default() };
        let watched = self.channels.entry(channel.clone()).or_insert_with(new);
        watched.newcomers.all.push(newcomer);
        self.waiting += 1;
        if !watched.list.is_known {
            self.wanted.push(channel);
        }
        watched.list.is_known
    }

    /// Takes out the clients that wait for a list. From now on they are subscribers.
    pub(super) fn admit(&mut self, channel: &Channel) -> Newcomers {
        let Some(watched) = self.channels.get_mut(channel) else { return Newcomers::default() };
        let newcomers = std::mem::take(&mut watched.newcomers);
        self.waiting -= newcomers.all.len();
        watched.subscribers.extend(newcomers.all.iter().map(|newcomer| newcomer.key.index));
        newcomers
    }

    /// One client of each user in a channel.
    pub(super) fn users(&self, channel: &Channel) -> impl Iterator<Item = &ClientInfo> + use<'_> {
        self.channels.get(channel).into_iter().flat_map(|watched| watched.list.users())
    }

    /// Notes that a client of the channel came or left; see [`MemberList::note`].
    pub(super) fn hear(&mut self, channel: &Channel, info: &ClientInfo, is_here: bool) -> bool {
        self.change(channel, |list| list.note(info, is_here)).unwrap_or(false)
    }

    /// Notes an event that newcomers would miss. They are promised only the last that is `kept`.
    pub(super) fn note_event(&mut self, channel: &Channel, message: &Arc<Message>, kept: bool) {
        if self.waiting == 0 || !kept {
            return;
        }
        let watched = self.channels.get_mut(channel).filter(|it| !it.newcomers.all.is_empty());
        watched.into_iter().for_each(|watched| watched.newcomers.last = Some(message.clone()));
    }

    /// Notes that a connection has no subscription any more. The last one takes the list with it.
    pub(super) fn end(&mut self, place: usize, channel: &Channel) {
        let Some(watched) = self.channels.get_mut(channel) else { return };
        watched.subscribers.remove(&place);
        let newcomers = &mut watched.newcomers.all;
        self.waiting -= newcomers.extract_if(.., |it| it.key.index == place).count();
        if watched.subscribers.is_empty() && newcomers.is_empty() {
            self.meter.sub(watched.list.bytes);
            self.channels.remove(channel);
        }
    }

    /// Takes the answer to a question about members.
    pub(super) fn handle_answer(
        &mut self,
        question: u64,
        reply: &Reply,
        now: u64,
    ) -> Option<RenewedList> {
        let channel = self.asked.remove(&question)?;
        let watched = self.channels.get_mut(&channel)?;
        let is_for_list = watched.list.question == Some(question);
        match if let Reply::Read(answer) = reply { Some(&**answer) } else { None } {
            Some(Answer::Presence(present)) if is_for_list => {
                watched.next_whole = now + WHOLE_TICKS;
                let missed = self.change(&channel, |list| list.take(present))?;
                return Some(RenewedList { channel, missed });
            }
            Some(Answer::PresenceStats { clients, .. }) if watched.list.is_known => {
                self.wanted.extend(watched.compare(*clients, now).then_some(channel));
            }
            // Without an answer, the next check asks again.
            _ if is_for_list => drop(self.change(&channel, MemberList::end_question)),
            _ => {}
        }
        None
    }

    /// Asks the owners for the whole lists that are wanted.
    pub(super) fn ask(&mut self, requests: &mut CoreRequests, rules: &Rules) {
        for channel in self.wanted.drain(..) {
            let list = self.channels.get_mut(&channel).map(|watched| &mut watched.list);
            let Some(list) = list.filter(|list| list.question.is_none()) else { continue };
            list.question = requests.try_read(&channel, Query::Presence, rules);
            self.asked.extend(list.question.map(|question| (question, channel)));
        }
    }

    /// Compares lists with what the owners of their channels know. Called once a second.
    pub(super) fn check(&mut self, now: u64, requests: &mut CoreRequests, rules: &Rules) {
        for (channel, watched) in &mut self.channels {
            if !watched.list.is_known {
                self.wanted.push(channel.clone());
            } else if watched.next_count <= now {
                watched.next_count = now + CHECK_TICKS;
                let question = requests.try_read(channel, Query::PresenceStats, rules);
                self.asked.extend(question.map(|question| (question, channel.clone())));
            }
        }
        self.ask(requests, rules);
    }

    /// Changes a list, and counts the memory that it takes then.
    fn change<R>(
        &mut self,
        channel: &Channel,
        change: impl FnOnce(&mut MemberList) -> R,
    ) -> Option<R> {
        let list = &mut self.channels.get_mut(channel)?.list;
        let before = list.bytes;
        let result = change(list);
        self.meter.add(list.bytes);
        self.meter.sub(before);
        Some(result)
    }
}
