//! All ways of a name through the steps of a pattern at once. Each place before a step is a bit, and each character of the
//! name moves all of them together.
use super::{INSTRUCTIONS_MAX, Instruction};

const WORDS: usize = (INSTRUCTIONS_MAX + 1) / 64;
/// The characters that have a place of their own in the table.
const ASCII: usize = 128;

/// See the module.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Nfa {
    /// Words of [`StateSet`] that are in use.
    words: usize,
    /// Where a name begins.
    start: StateSet,
    accept: StateSet,
    /// The places before a step that stands for any text.
    stars: StateSet,
    /// The characters that the steps tell apart: the first one of each kind, and the places where it can be taken.
    classes: Vec<(char, StateSet)>,
    /// The kind of each character of ASCII.
    ascii_classes: Box<[u16; ASCII]>,
    /// The places from which leaps begin.
    epsilon_sources: StateSet,
    epsilons: Vec<EpsilonTransition>,
}

/// Steps that need no character lead from one of these places to all of those.
#[derive(Clone, PartialEq, Eq, Debug)]
struct EpsilonTransition {
    from: StateSet,
    to: StateSet,
}

impl Nfa {
    pub(super) fn new(program: &[Instruction]) -> Self {
        let states = |predicate: &dyn Fn(&Instruction) -> bool| {
            let mut states = StateSet::default();
            let found =
                program.iter().enumerate().filter(|(_, instruction)| predicate(instruction));
            found.for_each(|(index, _)| states.insert(index));
            states
        };
        let classes = class_boundaries(program).into_iter();
        let classes: Vec<_> = classes
            .map(|first| (first, states(&|instruction| instruction.accepts(first))))
            .collect();
        let mut ascii_classes = Box::new([0; ASCII]);
        for (ch, class) in ('\0'..).zip(ascii_classes.iter_mut()) {
            *class = class_of(&classes, ch) as u16;
        }
        let epsilons = epsilon_transitions(program);
        let mut epsilon_sources = StateSet::default();
        epsilons.iter().for_each(|epsilon| epsilon_sources.union_with(&epsilon.from));
        let mut accept = StateSet::default();
        accept.insert(program.len());
        Self {
            words: program.len() / 64 + 1,
            start: epsilon_closure(program, 0),
            accept,
            stars: states(&|instruction| *instruction == Instruction::Star),
            classes,
            ascii_classes,
            epsilon_sources,
            epsilons,
        }
    }

    /// Whether a way leads through a name to the end of the pattern.
    pub(super) fn matches(&self, name: &str) -> bool {
        let mut active = self.start;
        for ch in name.chars() {
            let class = match self.ascii_classes.get(ch as usize) {
                Some(class) => usize::from(*class),
                None => class_of(&self.classes, ch),
            };
            self.step(&mut active, &self.classes[class].1);
            if active == StateSet::default() {
                return false;
            }
        }
        active.intersects(&self.accept, self.words)
    }

    /// Takes a character, which the steps at some places allow.
    fn step(&self, active: &mut StateSet, allowed: &StateSet) {
        let (mut prev_matched, mut prev_stars) = (0, 0);
        for index in 0..self.words {
            let matched = active.0[index] & allowed.0[index];
            let entered = active.0[index] & self.stars.0[index] | matched << 1 | prev_matched >> 63;
            // Any text may also be none, so the place behind it is reached, too. Two of them never follow each other.
            let stars = entered & self.stars.0[index];
            active.0[index] = entered | stars << 1 | prev_stars >> 63;
            (prev_matched, prev_stars) = (matched, stars);
        }
        if active.intersects(&self.epsilon_sources, self.words) {
            for epsilon in &self.epsilons {
                if active.intersects(&epsilon.from, self.words) {
                    active.union_with(&epsilon.to);
                }
            }
        }
    }
}

/// The number of a character's kind.
fn class_of(classes: &[(char, StateSet)], ch: char) -> usize {
    classes.partition_point(|(first, _)| *first <= ch) - 1
}

/// The first character of each kind, in order. The steps take all characters of a kind, or none.
fn class_boundaries(program: &[Instruction]) -> Vec<char> {
    let next = |ch: char| (ch..=char::MAX).nth(1);
    let mut boundaries = vec!['\0'];
    for instruction in program {
        match instruction {
            Instruction::Char(ch) => {
                boundaries.extend([Some(*ch), next(*ch)].into_iter().flatten())
            }
            Instruction::Class { ranges, .. } => {
                let bounds = ranges.iter().flat_map(|(low, high)| [Some(*low), next(*high)]);
                boundaries.extend(bounds.flatten());
            }
            Instruction::AnyChar
            | Instruction::Star
            | Instruction::Split(_)
            | Instruction::Jump(_) => {}
        }
    }
    boundaries.sort_unstable();
    boundaries.dedup();
    boundaries
}

/// The leaps of all lists: from their beginnings, and from the ends of their alternatives.
fn epsilon_transitions(program: &[Instruction]) -> Vec<EpsilonTransition> {
    let mut epsilons: Vec<(usize, EpsilonTransition)> = Vec::new();
    // The beginning of a list leads to all of its alternatives, so the forks between them are in its leap.
    let mut inner_splits = StateSet::default();
    for (index, instruction) in program.iter().enumerate() {
        let target = match instruction {
            Instruction::Split(to) => {
                if *to != index + 1 {
                    inner_splits.insert(*to);
                }
                index
            }
            Instruction::Jump(to) => *to,
            _ => continue,
        };
        if inner_splits.contains(index) {
            continue;
        }
        match epsilons.iter_mut().find(|(known, _)| *known == target) {
            Some((_, epsilon)) => epsilon.from.insert(index),
            None => {
                let mut from = StateSet::default();
                from.insert(index);
                epsilons.push((
                    target,
                    EpsilonTransition { from, to: epsilon_closure(program, target) },
                ));
            }
        }
    }
    epsilons.into_iter().map(|(_, epsilon)| epsilon).collect()
}

/// A place, and those to which steps lead from there without a character.
fn epsilon_closure(program: &[Instruction], from: usize) -> StateSet {
    let (mut closure, mut stack) = (StateSet::default(), vec![from]);
    while let Some(index) = stack.pop() {
        if closure.contains(index) {
            continue;
        }
        closure.insert(index);
        match program.get(index) {
            Some(Instruction::Star) => stack.push(index + 1),
            Some(Instruction::Jump(to)) => stack.push(*to),
            Some(Instruction::Split(to)) => stack.extend([index + 1, *to]),
            _ => {}
        }
    }
    closure
}

/// Places in the list of steps, and the one behind it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct StateSet([u64; WORDS]);

impl StateSet {
    fn insert(&mut self, state: usize) {
        self.0[state / 64] |= 1 << (state % 64);
    }

    fn contains(&self, state: usize) -> bool {
        self.0[state / 64] & 1 << (state % 64) != 0
    }

    fn union_with(&mut self, others: &Self) {
        self.0.iter_mut().zip(&others.0).for_each(|(word, other)| *word |= other);
    }

    /// Whether both have a place in their first words.
    fn intersects(&self, others: &Self, words: usize) -> bool {
        self.0.iter().zip(&others.0).take(words).any(|(word, other)| word & other != 0)
    }
}
