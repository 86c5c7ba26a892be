//! Finds the patterns that may match a name, without trying each one.
//!
//! A name that matches a pattern contains all of the pattern's literal text. So the index stores each pattern under one
//! *n-gram*: up to eight consecutive literal bytes, wherever they are in the pattern. A lookup visits the name's n-grams.
use std::collections::HashMap;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::bus::PatternSyntax;
use crate::bus::message::SIMILAR_PATTERNS_MAX;

/// Maximum length of an n-gram.
const NGRAM_BYTES_MAX: usize = 8;

/// The length and the bytes of an n-gram. The empty one is in every name; it has the patterns without literal text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
struct Ngram(u8, u64);

impl Ngram {
    fn new(bytes: &[u8]) -> Self {
        let mut padded = [0; NGRAM_BYTES_MAX];
        padded[..bytes.len()].copy_from_slice(bytes);
        Self(bytes.len() as u8, u64::from_le_bytes(padded))
    }
}

/// The patterns of one topic space.
#[derive(Debug, Default)]
pub(super) struct PatternIndex {
    pub(super) syntax: PatternSyntax,
    buckets: HashMap<Ngram, SmallVec<[Bytes; 1]>>,
    /// The number of patterns by the length of their n-gram. A lookup skips the unused lengths.
    counts: [usize; NGRAM_BYTES_MAX + 1],
}

impl PatternIndex {
    pub(super) fn new(syntax: PatternSyntax) -> Self {
        Self { syntax, ..Self::default() }
    }

    /// Whether one of the buckets for a new pattern is below its limit.
    pub(super) fn has_room_for(&self, pattern: &[u8]) -> bool {
        self.bucket(self.rarest_ngram(pattern)).len() < SIMILAR_PATTERNS_MAX
    }

    /// Adds a pattern that the index doesn't have yet.
    pub(super) fn insert(&mut self, pattern: Bytes) {
        let ngram = self.rarest_ngram(&pattern);
        self.counts[usize::from(ngram.0)] += 1;
        self.buckets.entry(ngram).or_default().push(pattern);
    }

    pub(super) fn remove(&mut self, pattern: &[u8]) {
        for ngram in self.ngrams(pattern) {
            let Some(bucket) = self.buckets.get_mut(&ngram) else { continue };
            let Some(position) = bucket.iter().position(|it| it == pattern) else { continue };
            bucket.swap_remove(position);
            if bucket.is_empty() {
                self.buckets.remove(&ngram);
            }
            self.counts[usize::from(ngram.0)] -= 1;
            break;
        }
        if self.buckets.len() < self.buckets.capacity() / 8 {
            self.buckets.shrink_to_fit();
        }
    }

    /// The patterns that match a name, sorted.
    pub(super) fn matching(&self, name: &[u8]) -> SmallVec<[&Bytes; 4]> {
        let mut ngrams = SmallVec::<[Ngram; 8]>::new();
        ngrams.extend((self.counts[0] > 0).then(Ngram::default));
        for length in (1..=NGRAM_BYTES_MAX).filter(|length| self.counts[*length] > 0) {
            let of_name = name.windows(length).map(Ngram::new);
            ngrams.extend(of_name.filter(|ngram| self.buckets.contains_key(ngram)));
        }
        // A name may contain an n-gram several times.
        ngrams.sort_unstable();
        ngrams.dedup();
        let candidates = ngrams.into_iter().flat_map(|ngram| self.bucket(ngram));
        let mut found: SmallVec<[_; 4]> =
            candidates.filter(|pattern| (self.syntax.matches)(pattern, name)).collect();
        found.sort_unstable();
        found
    }

    fn bucket(&self, ngram: Ngram) -> &[Bytes] {
        self.buckets.get(&ngram).map_or(&[], |bucket| bucket)
    }

    fn rarest_ngram(&self, pattern: &[u8]) -> Ngram {
        let ngrams = self.ngrams(pattern).into_iter();
        ngrams.min_by_key(|ngram| self.bucket(*ngram).len()).unwrap_or_default()
    }

    /// The n-grams under which a pattern may be stored; at least one.
    fn ngrams(&self, pattern: &[u8]) -> Vec<Ngram> {
        let literals = (self.syntax.literals)(pattern);
        let literals = literals.iter().filter(|literal| !literal.is_empty());
        let windows = literals.flat_map(|it| it.windows(it.len().min(NGRAM_BYTES_MAX)));
        let ngrams: Vec<_> = windows.map(Ngram::new).collect();
        if ngrams.is_empty() { vec![Ngram::default()] } else { ngrams }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::*;

    thread_local! {
        static TRIED: Cell<usize> = const { Cell::new(0) };
    }

    /// A pattern matches a name that contains all its parts between stars.
    const SYNTAX: PatternSyntax = PatternSyntax {
        matches: |pattern, name| {
            TRIED.set(TRIED.get() + 1);
            let mut parts = pattern.split(|byte| *byte == b'*');
            parts.all(|part| part.is_empty() || name.windows(part.len()).any(|it| it == part))
        },
        literals: |pattern| pattern.split(|byte| *byte == b'*').map(<[u8]>::to_vec).collect(),
    };

    #[test]
    fn a_name_is_compared_with_few_patterns_wherever_their_wildcards_are() {
        for shape in ["user:N:*", "*:user:N:", "*:N:*", "application:*:user:N:*:events"] {
            let mut index = PatternIndex::new(SYNTAX);
            for number in 0..5_000 {
                let pattern = shape.replace('N', &number.to_string());
                assert!(index.has_room_for(pattern.as_bytes()));
                index.insert(pattern.into());
            }
            TRIED.set(0);
            let found = index.matching(b"application:shop:user:4321:cart:events");
            assert_eq!(found[..], [shape.replace('N', "4321").as_bytes()]);
            assert!(TRIED.get() < 50, "{shape}: {}", TRIED.get());
        }
    }

    #[test]
    fn patterns_that_differ_only_in_wildcards_are_limited() {
        let mut index = PatternIndex::new(SYNTAX);
        for n in 0..SIMILAR_PATTERNS_MAX {
            index.insert(format!("a{}", "*".repeat(n)).into());
        }
        assert!(!index.has_room_for(b"*a") && index.has_room_for(b"a*b"));
        index.remove(b"a*");
        assert!(index.has_room_for(b"*a"));
    }

    proptest! {
        #[test]
        fn the_index_finds_the_same_patterns_as_a_scan(
            patterns in btree_set("[ab*]{0,12}", 0..40),
            name in "[ab]{0,24}",
        ) {
            let mut index = PatternIndex::new(SYNTAX);
            for it in &patterns { index.insert(it.clone().into()); }
            for it in patterns.iter().step_by(2) { index.remove(it.as_bytes()); }
            let kept = patterns.iter().skip(1).step_by(2).map(String::as_bytes);
            let expected: Vec<_> = kept.filter(|it| (SYNTAX.matches)(it, name.as_bytes())).collect();
            let found: Vec<_> = index.matching(name.as_bytes()).into_iter().map(|it| &it[..]).collect();
            prop_assert_eq!(found, expected);
        }
    }
}
