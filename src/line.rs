//! The line to another node. Letters may get lost on the way or come twice. The words in them arrive once and in their
//! order, as long as both nodes know each other. The caller brings the words and the time, and sends the letters.
use std::collections::VecDeque;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::mutant::{Rule, without};

/// About how many bytes of words go into one letter.
const LETTER_BYTES: usize = 256 * 1024;
/// With more bytes on their way, further words wait. They would only fill the queue of the link.
const WINDOW_BYTES: usize = 8 << 20;
/// With more unconfirmed bytes, the sender confirms at once.
const OWED_BYTES_MAX: usize = 1 << 20;
/// How long a confirmation may wait for words that go the same way. A letter with nothing else costs as much as one with
/// a message.
const OWED_PAUSE: Duration = Duration::from_millis(100);
/// After so long without a confirmation, everything on its way is sent again.
pub(crate) const AGAIN_PAUSE: Duration = Duration::from_millis(300);

/// What a line carries.
pub(crate) trait LineWord: Clone {
    /// About how long it is in a letter.
    fn bytes(&self) -> usize;
}

/// The content of a letter.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LineLetter<W> {
    /// The sender's line. A later one has a higher number.
    line: u64,
    /// Counts the letters of the line.
    number: u64,
    /// The number of the first word. The first one of a line has 0.
    first: u64,
    words: Vec<W>,
    /// The receiver's line, and how many of its words have come.
    heard: (u64, u64),
    /// How many words the line has, with those behind this letter. What follows from the receiver's words is among them.
    until: u64,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct WordLine<W> {
    number: u64,
    /// The words that the other node hasn't confirmed.
    waiting: VecDeque<W>,
    /// How many came before them.
    confirmed: u64,
    bytes: usize,
    /// How many of them are on their way, and their bytes.
    sent: usize,
    sent_bytes: usize,
    /// When a word was last sent first or confirmed.
    moved: Option<Instant>,
    letters: u64,
    /// The other node's line, and how many of its words have come.
    heard: (u64, u64),
    /// The newest letter of that line.
    newest: u64,
    /// Whether everything has come that the other node had to say when it wrote its first letter.
    has_told: bool,
    /// The other node has told all that follows from so many of our words.
    answered: u64,
    /// When so many of its words have come, it will have done so for as many of ours.
    answers: Option<(u64, u64)>,
    /// Letters that the other node hasn't confirmed: since when, and how many bytes.
    owed: Option<(Instant, usize)>,
}

/// The content of a letter that has come.
#[derive(Debug)]
pub(crate) struct LineNews<W> {
    pub(crate) words: Vec<W>,
    /// Whether the other node has begun a new line, and what it told before is void.
    pub(crate) is_anew: bool,
    /// Whether the other node doesn't know any more what it was told.
    pub(crate) has_forgotten: bool,
}

impl<W: LineWord> WordLine<W> {
    /// `number`: higher than those of all lines before it.
    pub(crate) fn new(number: u64) -> Self {
        Self {
            number,
            waiting: VecDeque::new(),
            confirmed: 0,
            bytes: 0,
            sent: 0,
            sent_bytes: 0,
            moved: None,
            letters: 0,
            heard: (0, 0),
            newest: 0,
            has_told: false,
            answered: 0,
            answers: None,
            owed: None,
        }
    }

    /// Begins a new line to the same node.
    pub(crate) fn renew(&mut self, number: u64) {
        let Self { heard, newest, has_told, owed, .. } = *self;
        *self = Self { heard, newest, has_told, owed, ..Self::new(number) };
    }

    /// Returns the word's number.
    pub(crate) fn push(&mut self, word: W) -> u64 {
        self.bytes += word.bytes();
        self.waiting.push_back(word);
        self.confirmed + self.waiting.len() as u64 - 1
    }

    /// Bytes of words that the other node hasn't confirmed.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Bytes of words that are on their way.
    pub(crate) fn sent_bytes(&self) -> usize {
        self.sent_bytes
    }

    /// Whether all words are confirmed, by both nodes.
    pub(crate) fn is_quiet(&self) -> bool {
        self.waiting.is_empty() && self.owed.is_none()
    }

    /// How many words the other node has confirmed.
    pub(crate) fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// Whether the other node has told what it has.
    pub(crate) fn has_told(&self) -> bool {
        self.has_told
    }

    /// The other node has told all that follows from so many words.
    pub(crate) fn answered(&self) -> u64 {
        self.answered
    }

    /// Whether the other node hasn't confirmed anything for so long, though it should have.
    pub(crate) fn is_stuck(&self, now: Instant, pause: Duration) -> bool {
        self.sent > 0 && self.moved.is_some_and(|moved| now - moved >= pause)
    }

    /// Puts into the next letters what the other node hasn't confirmed.
    pub(crate) fn repeat(&mut self) {
        (self.sent, self.sent_bytes) = (0, 0);
    }

    /// The next letter; `None` if there is nothing to tell now.
    pub(crate) fn letter(&mut self, now: Instant) -> Option<LineLetter<W>> {
        let first = self.confirmed + self.sent as u64;
        let (mut words, mut bytes) = (Vec::new(), 0);
        while bytes < LETTER_BYTES
            && self.sent_bytes < WINDOW_BYTES
            && let Some(word) = self.waiting.get(self.sent)
        {
            if self.sent == 0 {
                self.moved = Some(now);
            }
            bytes += word.bytes();
            self.sent_bytes += word.bytes();
            self.sent += 1;
            words.push(word.clone());
        }
        let owes =
            |(since, bytes): (Instant, usize)| bytes >= OWED_BYTES_MAX || now - since >= OWED_PAUSE;
        if words.is_empty() && !self.owed.is_some_and(owes) {
            return None;
        }
        self.owed = None;
        self.letters += 1;
        let (line, number) = (self.number, self.letters);
        let until = self.confirmed + self.waiting.len() as u64;
        Some(LineLetter { line, number, first, words, heard: self.heard, until })
    }

    /// Takes a letter of the other node.
    pub(crate) fn hear(&mut self, letter: LineLetter<W>, now: Instant) -> LineNews<W> {
        let LineLetter { line, number, first, words, heard, until } = letter;
        let mut news = LineNews { words: Vec::new(), is_anew: false, has_forgotten: false };
        if line > self.heard.0 && first == 0 {
            news.is_anew = self.heard.0 > 0;
            (self.heard, self.newest) = ((line, 0), 0);
            (self.has_told, self.answers) = (false, None);
        }
        let end = first.saturating_add(words.len() as u64);
        let bytes = words.iter().map(W::bytes).sum::<usize>();
        if !words.is_empty() || line != self.heard.0 {
            let owed = self.owed.get_or_insert((now, 0));
            owed.1 += bytes;
        }
        // It is late, or something before it got lost and will be sent again.
        let has_gap = first > self.heard.1 && !without(Rule::LineHasNoGaps);
        if line != self.heard.0 || has_gap || end < self.heard.1 {
            return news;
        }
        let known = if without(Rule::LineTakesOnce) {
            0
        } else {
            self.heard.1.saturating_sub(first) as usize
        };
        news.words = words.into_iter().skip(known).collect();
        self.heard.1 = end;
        self.has_told |= end >= until;
        if let Some((_, count)) = self.answers.take_if(|(until, _)| end >= *until) {
            self.answered = count;
        }
        if number > self.newest {
            self.newest = number;
            match heard {
                (line, count) if line == self.number => {
                    self.confirm(count, now);
                    if end >= until {
                        (self.answered, self.answers) = (count, None);
                    } else {
                        self.answers.get_or_insert((until, count));
                    }
                }
                _ if self.confirmed > 0 => news.has_forgotten = true,
                // The first letters came before that node knew this one. Many may still be on their way.
                _ if self.sent_bytes <= LETTER_BYTES => self.repeat(),
                _ => {}
            }
        }
        news
    }

    fn confirm(&mut self, count: u64, now: Instant) {
        while self.confirmed < count
            && let Some(word) = self.waiting.pop_front()
        {
            self.confirmed += 1;
            self.bytes -= word.bytes();
            if self.sent > 0 {
                self.sent -= 1;
                self.sent_bytes -= word.bytes();
            }
            self.moved = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    type Word = bytes::Bytes;

    impl LineWord for Word {
        fn bytes(&self) -> usize {
            self.len()
        }
    }

    fn word(number: u64) -> Word {
        // Some are so long that they need letters of their own.
        let length = if number.is_multiple_of(31) { LETTER_BYTES } else { 8 };
        let mut frame = number.to_be_bytes().to_vec();
        frame.resize(length, 0);
        frame.into()
    }

    fn repeat_lost(line: &mut WordLine<Word>, now: Instant) {
        if line.is_stuck(now, AGAIN_PAUSE) {
            line.repeat();
        }
    }

    proptest! {
        /// Two nodes talk, and their letters get lost, are late, or come twice.
        #[test]
        fn words_come_once_and_in_their_order(steps in vec((0..2_usize, 0..7_u8, any::<prop::sample::Index>()), 0..200)) {
            let mut now = Instant::now();
            let mut lines = [WordLine::new(1), WordLine::new(1)];
            let (mut said, mut heard) = ([0, 0], [vec![], vec![]]);
            let mut post: [Vec<LineLetter<Word>>; 2] = Default::default();
            let take = |lines: &mut [WordLine<Word>; 2], heard: &mut [Vec<Word>; 2], to: usize, letter, now| {
                let news = lines[to].hear(letter, now);
                assert!(!news.is_anew && !news.has_forgotten);
                heard[to].extend(news.words);
            };
            for (node, step, index) in steps {
                let other = 1 - node;
                match step {
                    0 | 1 => {
                        lines[node].push(word(said[node]));
                        said[node] += 1;
                    }
                    2 => {
                        repeat_lost(&mut lines[node], now);
                        post[other].extend(lines[node].letter(now));
                    }
                    3 => now += AGAIN_PAUSE / 3,
                    4 => lines[node].repeat(),
                    5 if !post[node].is_empty() => _ = post[node].remove(index.index(post[node].len())),
                    _ if !post[node].is_empty() => {
                        let letter = post[node][index.index(post[node].len())].clone();
                        take(&mut lines, &mut heard, node, letter, now);
                    }
                    _ => {}
                }
            }
            for _ in 0..20 {
                now += AGAIN_PAUSE;
                for node in [0, 1] {
                    repeat_lost(&mut lines[node], now);
                    while let Some(letter) = lines[node].letter(now) {
                        take(&mut lines, &mut heard, 1 - node, letter, now);
                    }
                }
            }
            for node in [0, 1] {
                let expected: Vec<Word> = (0..said[1 - node]).map(word).collect();
                prop_assert!(heard[node] == expected, "{} of {}", heard[node].len(), expected.len());
                prop_assert_eq!((lines[node].bytes(), lines[node].confirmed()), (0, said[node]));
            }
        }
    }

    #[test]
    fn what_follows_from_a_word_may_come_letters_later() {
        let now = Instant::now();
        let (mut here, mut there) = (WordLine::new(1), WordLine::new(1));
        here.push(word(1));
        there.push(word(31));
        there.hear(here.letter(now).expect("a word"), now);
        there.push(word(2));
        here.hear(there.letter(now).expect("a long word"), now);
        assert_eq!((here.confirmed(), here.answered(), here.has_told()), (1, 0, false));
        here.hear(there.letter(now).expect("the answer"), now);
        assert_eq!((here.answered(), here.has_told()), (1, true));
    }

    #[test]
    fn a_node_that_was_forgotten_is_told_so() {
        let now = Instant::now();
        let (mut here, mut there) = (WordLine::new(1), WordLine::new(1));
        here.push(word(1));
        let letter = here.letter(now).expect("a word");
        assert_eq!(there.hear(letter, now).words, [word(1)]);
        let confirmation = there.letter(now + OWED_PAUSE).expect("owed");
        assert!(!here.hear(confirmation, now).has_forgotten);
        // The other node takes this one for dead, and then learns that it lives.
        let mut there = WordLine::new(2);
        there.push(word(2));
        let news = here.hear(there.letter(now).expect("a word"), now);
        assert!(news.has_forgotten && news.words == [word(2)]);
        here.renew(2);
        here.push(word(3));
        let letter = here.letter(now).expect("a word");
        let news = there.hear(letter, now);
        assert_eq!(news.words, [word(3)]);
        assert_eq!(there.confirmed(), 1);
    }
}
