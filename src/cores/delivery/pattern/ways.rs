//! All ways of a name through the steps of a pattern at once. Each place before a step is a bit, and each character of the
//! name moves all of them together.
use super::{PatternStep, STEPS_MAX};

const WORDS: usize = (STEPS_MAX + 1) / 64;
/// The characters that have a place of their own in the table.
const ASCII: usize = 128;

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Ways {
    /// Words of [`Places`] that are in use.
    words: usize,
    /// Where a name begins.
    start: Places,
    end: Places,
    /// The places before a step that stands for any text.
    texts: Places,
    /// The characters that the steps tell apart: the first one of each kind, and the places where it can be taken.
    kinds: Vec<(char, Places)>,
    /// The kind of each character of ASCII.
    ascii: Box<[u16; ASCII]>,
    /// The places from which leaps begin.
    leaping: Places,
    leaps: Vec<Leap>,
}

/// Steps that need no character lead from one of these places to all of those.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Leap {
    from: Places,
    to: Places,
}

impl Ways {
    pub(super) fn new(steps: &[PatternStep]) -> Self {
        let places = |wanted: &dyn Fn(&PatternStep) -> bool| {
            let mut places = Places::default();
            let found = steps.iter().enumerate().filter(|(_, step)| wanted(step));
            found.for_each(|(at, _)| places.add(at));
            places
        };
        let kinds = first_of_kinds(steps).into_iter();
        let kinds: Vec<_> = kinds.map(|first| (first, places(&|step| step.takes(first)))).collect();
        let mut ascii = Box::new([0; ASCII]);
        for (letter, kind) in ('\0'..).zip(ascii.iter_mut()) {
            *kind = kind_of(&kinds, letter) as u16;
        }
        let leaps = leaps(steps);
        let mut leaping = Places::default();
        leaps.iter().for_each(|leap| leaping.add_all(&leap.from));
        let mut end = Places::default();
        end.add(steps.len());
        Self {
            words: steps.len() / 64 + 1,
            start: reached(steps, 0),
            end,
            texts: places(&|step| *step == PatternStep::Text),
            kinds,
            ascii,
            leaping,
            leaps,
        }
    }

    /// Whether a way leads through a name to the end of the pattern.
    pub(super) fn lead_through(&self, name: &str) -> bool {
        let mut here = self.start;
        for letter in name.chars() {
            let kind = match self.ascii.get(letter as usize) {
                Some(kind) => usize::from(*kind),
                None => kind_of(&self.kinds, letter),
            };
            self.go_on(&mut here, &self.kinds[kind].1);
            if here == Places::default() {
                return false;
            }
        }
        here.meets(&self.end, self.words)
    }

    /// Takes a character, which the steps at some places allow.
    fn go_on(&self, here: &mut Places, allowed: &Places) {
        let (mut taken_before, mut texts_before) = (0, 0);
        for at in 0..self.words {
            let taken = here.0[at] & allowed.0[at];
            let came = here.0[at] & self.texts.0[at] | taken << 1 | taken_before >> 63;
            // Any text may also be none, so the place behind it is reached, too. Two of them never follow each other.
            let texts = came & self.texts.0[at];
            here.0[at] = came | texts << 1 | texts_before >> 63;
            (taken_before, texts_before) = (taken, texts);
        }
        if here.meets(&self.leaping, self.words) {
            for leap in &self.leaps {
                if here.meets(&leap.from, self.words) {
                    here.add_all(&leap.to);
                }
            }
        }
    }
}

/// The number of a character's kind.
fn kind_of(kinds: &[(char, Places)], letter: char) -> usize {
    kinds.partition_point(|(first, _)| *first <= letter) - 1
}

/// The first character of each kind, in order. The steps take all characters of a kind, or none.
fn first_of_kinds(steps: &[PatternStep]) -> Vec<char> {
    let next = |letter: char| (letter..=char::MAX).nth(1);
    let mut firsts = vec!['\0'];
    for step in steps {
        match step {
            PatternStep::One(letter) => {
                firsts.extend([Some(*letter), next(*letter)].into_iter().flatten())
            }
            PatternStep::Range { ranges, .. } => {
                let ends = ranges.iter().flat_map(|(low, high)| [Some(*low), next(*high)]);
                firsts.extend(ends.flatten());
            }
            PatternStep::Any | PatternStep::Text | PatternStep::Fork(_) | PatternStep::Jump(_) => {}
        }
    }
    firsts.sort_unstable();
    firsts.dedup();
    firsts
}

/// The leaps of all lists: from their beginnings, and from the ends of their alternatives.
fn leaps(steps: &[PatternStep]) -> Vec<Leap> {
    let mut leaps: Vec<(usize, Leap)> = Vec::new();
    // The beginning of a list leads to all of its alternatives, so the forks between them are in its leap.
    let mut between = Places::default();
    for (at, step) in steps.iter().enumerate() {
        let target = match step {
            PatternStep::Fork(to) => {
                if *to != at + 1 {
                    between.add(*to);
                }
                at
            }
            PatternStep::Jump(to) => *to,
            _ => continue,
        };
        if between.has(at) {
            continue;
        }
        match leaps.iter_mut().find(|(known, _)| *known == target) {
            Some((_, leap)) => leap.from.add(at),
            None => {
                let mut from = Places::default();
                from.add(at);
                leaps.push((target, Leap { from, to: reached(steps, target) }));
            }
        }
    }
    leaps.into_iter().map(|(_, leap)| leap).collect()
}

/// A place, and those to which steps lead from there without a character.
fn reached(steps: &[PatternStep], from: usize) -> Places {
    let (mut reached, mut left) = (Places::default(), vec![from]);
    while let Some(at) = left.pop() {
        if reached.has(at) {
            continue;
        }
        reached.add(at);
        match steps.get(at) {
            Some(PatternStep::Text) => left.push(at + 1),
            Some(PatternStep::Jump(to)) => left.push(*to),
            Some(PatternStep::Fork(to)) => left.extend([at + 1, *to]),
            _ => {}
        }
    }
    reached
}

/// Places in the list of steps, and the one behind it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Places([u64; WORDS]);

impl Places {
    fn add(&mut self, place: usize) {
        self.0[place / 64] |= 1 << (place % 64);
    }

    fn has(&self, place: usize) -> bool {
        self.0[place / 64] & 1 << (place % 64) != 0
    }

    fn add_all(&mut self, others: &Self) {
        self.0.iter_mut().zip(&others.0).for_each(|(word, more)| *word |= more);
    }

    /// Whether both have a place in their first words.
    fn meets(&self, others: &Self, words: usize) -> bool {
        self.0.iter().zip(&others.0).take(words).any(|(word, other)| word & other != 0)
    }
}
