//! Siblings: the other nodes that workers reach at the same address, each beside its own PHP processes. PHP takes all of
//! them for one gateway. So a node does what PHP asks for at its own clients, and hands it on to those siblings whose
//! clients it concerns. For that, each node tells its siblings which numbers, users and groups its clients have.
//!
//! It knows where everything is, and what waits to be told. It has no sockets; see `hall/siblings.rs`.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::directory::{Directory, Turn};
use super::request::{ClientChange, PhpRequest};
use crate::line::{AGAIN_PAUSE, LineLetter, LineNews, WordLine};
use crate::protocol::ids::Incarnation;

mod numbers;
mod promises;
mod reach;
#[cfg(test)]
mod tests;
mod word;

use numbers::Numbers;
pub(super) use numbers::block_of;
use promises::Promises;
pub(super) use word::{Word, Workers};

/// With more bytes waiting for a sibling, it is told everything anew.
const WAITING_BYTES_MAX: usize = 64 << 20;
/// A sibling to which letters don't get lost should confirm something within this time, however busy it is.
const STUCK_PAUSE: Duration = Duration::from_secs(3);
/// Tags in one word.
const TAGS_AT_ONCE: usize = 16 * 1024;

/// Stands for the name of a user or group. If two names have the same one, a sibling gets a command for nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Tag(u64);

impl Tag {
    fn user(name: &[u8]) -> Self {
        Self(xxh3_64_with_seed(name, 1))
    }

    fn group(name: &[u8]) -> Self {
        Self(xxh3_64_with_seed(name, 2))
    }
}

/// The content of a letter to a sibling.
pub(super) type Words = LineLetter<Word>;

/// Some of the siblings. Most commands are for one client.
pub(super) type Nodes = SmallVec<[Incarnation; 2]>;

/// See the module.
#[derive(Debug)]
pub(super) struct Siblings {
    me: Incarnation,
    /// Counts all lines.
    lines: u64,
    others: BTreeMap<Incarnation, Sibling>,
    numbers: Numbers,
    /// The siblings that use blocks of numbers.
    blocks: BTreeMap<u16, Incarnation>,
    /// The siblings that have clients with a user or group.
    places: HashMap<Tag, Nodes>,
    /// How many users and groups of this node's clients have a tag.
    own: HashMap<Tag, u32>,
    /// The workers of this node, as the siblings know them.
    workers: Workers,
}

#[derive(Debug)]
struct Sibling {
    line: WordLine<Word>,
    workers: Workers,
    promises: Promises,
}

/// The content of a letter that has come.
#[derive(Debug, Default)]
pub(super) struct News {
    /// Words that aren't about the sibling itself.
    pub(super) words: Vec<Word>,
    /// Blocks of numbers that this node must give up, because the sibling uses them, too.
    pub(super) lost_blocks: Vec<u16>,
    /// Whether the sibling knows nothing any more of what it was asked.
    pub(super) is_anew: bool,
}

impl Siblings {
    pub(super) fn new(me: Incarnation) -> Self {
        Self {
            me,
            lines: 0,
            others: BTreeMap::new(),
            numbers: Numbers::default(),
            blocks: BTreeMap::new(),
            places: HashMap::new(),
            own: HashMap::new(),
            workers: Workers::default(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.others.is_empty()
    }

    pub(super) fn has(&self, node: Incarnation) -> bool {
        self.others.contains_key(&node)
    }

    /// Whether each has told what it has.
    pub(super) fn are_known(&self) -> bool {
        self.others.values().all(|sibling| sibling.line.has_told())
    }

    /// Sets who they are, and returns those who have gone.
    pub(super) fn set(
        &mut self,
        nodes: &BTreeSet<Incarnation>,
        directory: &mut Directory,
    ) -> Vec<Incarnation> {
        let nodes: BTreeSet<Incarnation> =
            nodes.iter().copied().filter(|node| *node != self.me).collect();
        let was_alone = self.others.is_empty();
        let gone: Vec<Incarnation> =
            self.others.keys().filter(|node| !nodes.contains(node)).copied().collect();
        for node in &gone {
            self.others.remove(node);
            self.forget(*node);
        }
        if was_alone != nodes.is_empty() {
            directory.watch_names(!nodes.is_empty());
            self.own.clear();
        }
        self.prepare_numbers();
        for node in &nodes {
            if !self.others.contains_key(node) {
                let (workers, promises) = (Workers::default(), Promises::default());
                let sibling = Sibling { line: WordLine::new(0), workers, promises };
                self.others.insert(*node, sibling);
                self.tell_all(*node);
            }
        }
        gone
    }

    /// Forgets what a sibling has told.
    fn forget(&mut self, node: Incarnation) {
        self.blocks.retain(|_, user| *user != node);
        self.places.retain(|_, nodes| {
            nodes.retain(|it| *it != node);
            !nodes.is_empty()
        });
    }

    /// Begins a new line to a sibling, and tells it everything.
    fn tell_all(&mut self, node: Incarnation) {
        let Some(sibling) = self.others.get_mut(&node) else { return };
        self.lines += 1;
        sibling.line.renew(self.lines);
        sibling.promises = Promises::default();
        let (taken, left) = (self.numbers.blocks(), Vec::new());
        sibling.line.push(Word::Blocks { taken, left });
        sibling.line.push(Word::Workers(self.workers));
        let tags: Vec<Tag> = self.own.keys().copied().collect();
        for some in tags.chunks(TAGS_AT_ONCE) {
            sibling.line.push(Word::Names { here: some.to_vec(), gone: Vec::new() });
        }
    }

    /// The number of a new client.
    pub(super) fn next_number(&mut self) -> u32 {
        let number = self.numbers.next(|block| self.blocks.contains_key(&block));
        self.prepare_numbers();
        number
    }

    fn prepare_numbers(&mut self) {
        if let Some(block) = self.numbers.prepare(|block| self.blocks.contains_key(&block)) {
            self.tell_each(&Word::Blocks { taken: vec![block], left: Vec::new() });
        }
    }

    /// A client has gone.
    pub(super) fn release_number(&mut self, number: u32) {
        if self.numbers.release(number) {
            self.tell_each(&Word::Blocks { taken: Vec::new(), left: vec![block_of(number)] });
        }
    }

    /// Notes which users and groups this node's clients have.
    pub(super) fn follow(&mut self, directory: &mut Directory) {
        if self.others.is_empty() {
            return;
        }
        let [users, groups] = directory.take_turns();
        let users = users.into_iter().map(|Turn { name, here }| (Tag::user(&name), here));
        let groups = groups.into_iter().map(|Turn { name, here }| (Tag::group(&name), here));
        let mut changed = BTreeSet::new();
        for (tag, here) in users.chain(groups) {
            let names = self.own.entry(tag).or_default();
            match here {
                true => *names += 1,
                false => *names -= 1,
            }
            if *names == 0 {
                self.own.remove(&tag);
            }
            changed.insert(tag);
        }
        let changed: Vec<Tag> = changed.into_iter().collect();
        for some in changed.chunks(TAGS_AT_ONCE) {
            let (here, gone) = some.iter().partition(|tag| self.own.contains_key(tag));
            self.tell_each(&Word::Names { here, gone });
        }
    }

    /// Notes how this node's workers are.
    pub(super) fn set_workers(&mut self, workers: Workers) {
        if self.workers != workers {
            self.workers = workers;
            self.tell_each(&Word::Workers(workers));
        }
    }

    fn tell_each(&mut self, word: &Word) {
        for sibling in self.others.values_mut() {
            sibling.line.push(word.clone());
        }
    }

    /// Has a word brought to a sibling.
    pub(super) fn tell(&mut self, to: Incarnation, word: Word) {
        if let Some(sibling) = self.others.get_mut(&to) {
            sibling.line.push(word);
        }
    }

    /// Hands a command on to a sibling.
    pub(super) fn command(&mut self, to: Incarnation, request: &PhpRequest<'_>, frame: Bytes) {
        let Some(sibling) = self.others.get_mut(&to) else { return };
        let number = sibling.line.push(Word::Command(frame));
        match request {
            PhpRequest::Change(_, ClientChange::BindUser(user)) => {
                sibling.promises.add(number, Tag::user(user));
            }
            PhpRequest::Change(_, ClientChange::Join(group)) => {
                sibling.promises.add(number, Tag::group(group));
            }
            _ => {}
        }
    }

    /// Whether a sibling has confirmed nothing for some seconds, though it should have.
    pub(super) fn is_stuck(&self, node: Incarnation, now: Instant) -> bool {
        self.others.get(&node).is_some_and(|it| it.line.is_stuck(now, STUCK_PAUSE))
    }

    /// The letters that are due. `is_safe`: whether letters to a sibling don't get lost on the way.
    pub(super) fn letters(
        &mut self,
        now: Instant,
        is_safe: impl Fn(Incarnation) -> bool,
    ) -> Vec<(Incarnation, Words)> {
        let mut letters = Vec::new();
        for (node, sibling) in &mut self.others {
            if sibling.line.is_stuck(now, AGAIN_PAUSE) && !is_safe(*node) {
                sibling.line.repeat();
            }
            letters.extend(std::iter::from_fn(|| Some((*node, sibling.line.letter(now)?))));
        }
        letters
    }

    /// Brings again, at once, what a sibling hasn't confirmed.
    pub(super) fn repeat(&mut self, node: Incarnation) {
        if let Some(sibling) = self.others.get_mut(&node) {
            sibling.line.repeat();
        }
    }

    /// Takes a letter.
    pub(super) fn hear(&mut self, from: Incarnation, letter: Words, now: Instant) -> News {
        let Some(sibling) = self.others.get_mut(&from) else { return News::default() };
        let LineNews { words, is_anew, has_forgotten } = sibling.line.hear(letter, now);
        let answered = sibling.line.answered();
        let mut news = News { is_anew: is_anew || has_forgotten, ..News::default() };
        if is_anew {
            sibling.workers = Workers::default();
            self.forget(from);
        }
        for word in words {
            match word {
                Word::Blocks { taken, left } => {
                    news.lost_blocks.extend(self.take_blocks(from, &taken, &left));
                }
                Word::Names { here, gone } => self.take_names(from, &here, &gone),
                Word::Workers(workers) => {
                    if let Some(sibling) = self.others.get_mut(&from) {
                        sibling.workers = workers;
                    }
                }
                word => news.words.push(word),
            }
        }
        if let Some(sibling) = self.others.get_mut(&from) {
            sibling.promises.forget_before(answered);
        }
        if has_forgotten {
            self.tell_all(from);
        }
        news
    }

    /// Returns the blocks that this node must give up. One of two nodes does so: each knows which.
    fn take_blocks(&mut self, from: Incarnation, taken: &[u16], left: &[u16]) -> Vec<u16> {
        for block in left {
            if self.blocks.get(block) == Some(&from) {
                self.blocks.remove(block);
            }
        }
        let mut lost = Vec::new();
        for block in taken {
            // The node that comes first in the order of nodes keeps it. The others give it up.
            let user =
                if self.numbers.has(*block) { Some(&self.me) } else { self.blocks.get(block) };
            if user.is_some_and(|user| *user < from) {
                continue;
            }
            if self.numbers.close(*block) {
                lost.push(*block);
            }
            self.blocks.insert(*block, from);
        }
        lost
    }

    fn take_names(&mut self, from: Incarnation, here: &[Tag], gone: &[Tag]) {
        for tag in here {
            let nodes = self.places.entry(*tag).or_default();
            if !nodes.contains(&from) {
                nodes.push(from);
            }
        }
        for tag in gone {
            if let Some(nodes) = self.places.get_mut(tag) {
                nodes.retain(|node| *node != from);
                if nodes.is_empty() {
                    self.places.remove(tag);
                }
            }
        }
    }

    /// Bytes that wait for siblings.
    pub(super) fn bytes(&self) -> usize {
        self.others.values().map(|sibling| sibling.line.bytes()).sum()
    }

    /// Bytes that wait for one of them.
    pub(super) fn waiting(&self, node: Incarnation) -> usize {
        self.others.get(&node).map_or(0, |sibling| sibling.line.bytes())
    }

    /// Gives up what waits for siblings that are too slow, and returns these.
    pub(super) fn give_up(&mut self) -> Vec<Incarnation> {
        let slow = self.others.iter().filter(|(_, it)| it.line.bytes() > WAITING_BYTES_MAX);
        let slow: Vec<Incarnation> = slow.map(|(node, _)| *node).collect();
        slow.iter().for_each(|node| self.tell_all(*node));
        slow
    }

    /// A sibling whose workers can take events, if possible one that has time for it.
    pub(super) fn with_workers(&self) -> Option<Incarnation> {
        let there = self.others.iter().filter(|(_, it)| it.workers.are_there);
        let place = |it: &Sibling| (it.workers.leave, it.workers.are_behind, it.line.bytes());
        let freest = there.min_by_key(|(_, it)| place(it));
        freest.map(|(node, _)| *node)
    }

    /// Whether workers at a sibling go on serving a client. If the sibling leaves, they do so only if there are no others,
    /// neither elsewhere nor `here`.
    pub(super) fn goes_on(&self, node: Incarnation, here: impl FnOnce() -> bool) -> bool {
        let stays = |it: &Sibling| it.workers.are_there && !it.workers.leave;
        match self.others.get(&node) {
            Some(sibling) if !sibling.workers.are_there => false,
            Some(sibling) => stays(sibling) || !(self.others.values().any(stays) || here()),
            None => false,
        }
    }

    /// Whether so much waits for a sibling or its workers that its senders must wait, too.
    pub(super) fn is_behind(&self, node: Incarnation, bytes_max: usize) -> bool {
        let behind = |it: &Sibling| it.workers.are_behind || it.line.bytes() >= bytes_max;
        self.others.get(&node).is_some_and(behind)
    }
}

fn united(nodes: impl Iterator<Item = Incarnation>) -> Nodes {
    let mut all: Nodes = nodes.collect();
    all.sort_unstable();
    all.dedup();
    all
}
