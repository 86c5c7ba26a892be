//! A bit-parallel NFA that matches a name against a compiled pattern. Each state, the point before an instruction, is
//! one bit. Each character of the name advances all active states at once.
use super::{INSTRUCTIONS_MAX, Instruction};

const WORDS: usize = (INSTRUCTIONS_MAX + 1) / 64;
/// The size of the lookup table for ASCII characters.
const ASCII: usize = 128;

/// The automaton for one pattern.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Nfa {
    /// How many 64-bit words of a [`StateSet`] are in use.
    words: usize,
    /// The initial states.
    start: StateSet,
    accept: StateSet,
    /// The states before a `*`.
    stars: StateSet,
    /// The equivalence classes of characters: the first character of each, and the states that accept it.
    classes: Vec<(char, StateSet)>,
    /// The class of each ASCII character.
    ascii_classes: Box<[u16; ASCII]>,
    /// The states that have an epsilon transition.
    epsilon_sources: StateSet,
    epsilons: Vec<EpsilonTransition>,
}

/// A transition that consumes no input, from any state in `from` to all states in `to`.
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
            for (index, _) in found {
                states.insert(index);
            }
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
        for epsilon in epsilons.iter() {
            epsilon_sources.union_with(&epsilon.from);
        }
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

    /// Whether the automaton accepts a name.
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

    /// Consumes a character that the states in `allowed` accept.
    fn step(&self, active: &mut StateSet, allowed: &StateSet) {
        let (mut prev_matched, mut prev_stars) = (0, 0);
        for index in 0..self.words {
            let matched = active.0[index] & allowed.0[index];
            let entered = active.0[index] & self.stars.0[index] | matched << 1 | prev_matched >> 63;
            // A `*` also matches the empty string, so the state after it is reached, too. Two stars are never adjacent.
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

/// The index of a character's class.
fn class_of(classes: &[(char, StateSet)], ch: char) -> usize {
    classes.partition_point(|(first, _)| *first <= ch) - 1
}

/// The first character of each class, in order. An instruction accepts either all characters of a class or none.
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

/// The epsilon transitions of all brace groups: from the start of each group, and from the ends of its alternatives.
fn epsilon_transitions(program: &[Instruction]) -> Vec<EpsilonTransition> {
    let mut epsilons: Vec<(usize, EpsilonTransition)> = Vec::new();
    // The start of a group leads to all its alternatives, so its transition covers the splits between them.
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

/// A state, and all states that are reachable from it without consuming input.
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

/// A bit set of states: one before each instruction, and one after the last.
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
        for (word, other) in self.0.iter_mut().zip(&others.0) {
            *word |= other;
        }
    }

    /// Whether the sets share a state within their first `words` words.
    fn intersects(&self, others: &Self, words: usize) -> bool {
        self.0.iter().zip(&others.0).take(words).any(|(word, other)| word & other != 0)
    }
}
