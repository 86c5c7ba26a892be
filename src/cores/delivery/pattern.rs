//! Patterns for the names of channels:
//!
//! | part | stands for |
//! | --- | --- |
//! | `*` | any text, also for none |
//! | `?` | one character |
//! | `[ab]`, `[a-z]` | one of these characters |
//! | `[!ab]` | one character that isn't among these |
//! | `{a,b*}` | each of these patterns |
//! | `\*` | the character behind the backslash |
//!
//! A pattern becomes a list of steps, and `ways` follows all ways through them at once. So the time to compare a name
//! grows with its length alone.
use thiserror::Error;

use self::ways::Ways;

mod ways;

/// Most steps of a pattern: a name of 255 bytes fits in, and so does any pattern of 255 bytes.
const STEPS_MAX: usize = 511;
/// Most lists in braces. Each takes time at each character of a name.
const LISTS_MAX: usize = 16;

/// Why a text is no pattern.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum PatternError {
    /// A bracket has no other end.
    #[error("`{0}` isn't closed")]
    Open(char),
    /// No character can be among those in brackets.
    #[error("`[…]` needs a character, and the lower end of a range first")]
    Nobody,
    /// Nothing is behind the last backslash.
    #[error("a `\\` at the end stands for nothing: write `\\\\`")]
    Escape,
    /// It has too many steps.
    #[error("it is too long")]
    Long,
    /// It has too many lists in braces.
    #[error("it has more than {LISTS_MAX} lists in `{{…}}`")]
    Lists,
}

/// A pattern; see the module.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pattern {
    steps: Vec<PatternStep>,
    ways: Ways,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum PatternStep {
    /// This character.
    One(char),
    /// Any character.
    Any,
    /// Any text.
    Text,
    /// A character in one of these ranges, or in none of them.
    Range { within: bool, ranges: Vec<(char, char)> },
    /// Nothing: the next step or this one.
    Fork(usize),
    /// Nothing: this step follows.
    Jump(usize),
}

/// Alternatives that aren't closed yet.
struct Group {
    /// The fork before the last of them.
    fork: usize,
    /// The jumps behind the others, which lead to the end.
    jumps: Vec<usize>,
}

impl Pattern {
    /// Reads a pattern. Every name fits an empty one.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        let steps = if text.is_empty() { vec![PatternStep::Text] } else { steps(text)? };
        let ways = Ways::new(&steps);
        Ok(Self { steps, ways })
    }

    /// The only name that fits, if there is one.
    pub fn name(&self) -> Option<String> {
        let letter = |step: &PatternStep| match step {
            PatternStep::One(letter) => Some(*letter),
            _ => None,
        };
        self.steps.iter().map(letter).collect()
    }

    /// Whether a name fits.
    pub fn fits(&self, name: &str) -> bool {
        self.ways.lead_through(name)
    }
}

impl PatternStep {
    /// Whether it stands for one character, and for this one.
    fn takes(&self, letter: char) -> bool {
        match self {
            Self::One(wanted) => *wanted == letter,
            Self::Any => true,
            Self::Range { within, ranges } => {
                ranges.iter().any(|(low, high)| (*low..=*high).contains(&letter)) == *within
            }
            Self::Text | Self::Fork(_) | Self::Jump(_) => false,
        }
    }
}

fn steps(text: &str) -> Result<Vec<PatternStep>, PatternError> {
    let (mut steps, mut groups) = (Vec::new(), Vec::<Group>::new());
    // Where the last list has ended, and how many there are.
    let (mut closed, mut lists) = (None, 0);
    let mut letters = text.chars();
    while let Some(letter) = letters.next() {
        let step = match (letter, groups.last_mut()) {
            ('*', _) if steps.last() == Some(&PatternStep::Text) => {
                if closed != Some(steps.len()) {
                    // Two of them are like one.
                    continue;
                }
                steps.push(PatternStep::Jump(steps.len() + 1));
                PatternStep::Text
            }
            ('*', _) => PatternStep::Text,
            ('?', _) => PatternStep::Any,
            ('\\', _) => PatternStep::One(letters.next().ok_or(PatternError::Escape)?),
            ('[', _) => range(&mut letters)?,
            ('{', _) => {
                lists += 1;
                groups.push(Group { fork: steps.len(), jumps: Vec::new() });
                PatternStep::Fork(steps.len() + 1)
            }
            (',', Some(group)) => {
                group.jumps.push(steps.len());
                steps.push(PatternStep::Jump(0));
                steps[group.fork] = PatternStep::Fork(steps.len());
                group.fork = steps.len();
                PatternStep::Fork(steps.len() + 1)
            }
            ('}', Some(group)) => {
                let end = PatternStep::Jump(steps.len());
                group.jumps.iter().for_each(|jump| steps[*jump] = end.clone());
                groups.pop();
                closed = Some(steps.len());
                continue;
            }
            (letter, _) => PatternStep::One(letter),
        };
        steps.push(step);
        if steps.len() > STEPS_MAX {
            return Err(PatternError::Long);
        }
        if lists > LISTS_MAX {
            return Err(PatternError::Lists);
        }
    }
    if groups.is_empty() { Ok(steps) } else { Err(PatternError::Open('{')) }
}

/// The pattern that only this name fits.
pub fn escaped(name: &str) -> String {
    let mut pattern = String::with_capacity(name.len());
    for letter in name.chars() {
        if matches!(letter, '*' | '?' | '\\' | '[' | '{') {
            pattern.push('\\');
        }
        pattern.push(letter);
    }
    pattern
}

/// Reads what is behind a `[`.
fn range(letters: &mut std::str::Chars<'_>) -> Result<PatternStep, PatternError> {
    let within = !letters.as_str().starts_with('!');
    if !within {
        letters.next();
    }
    let mut ranges = Vec::new();
    let mut next = || match letters.next() {
        Some('\\') => letters.next().map(|letter| (letter, true)),
        letter => letter.map(|letter| (letter, false)),
    };
    let open = PatternError::Open('[');
    let mut letter = next().ok_or(open)?;
    while letter != (']', false) {
        let (low, mut high) = (letter.0, letter.0);
        letter = next().ok_or(open)?;
        if letter == ('-', false) {
            high = next().ok_or(open)?.0;
            letter = next().ok_or(open)?;
        }
        if low > high {
            return Err(PatternError::Nobody);
        }
        ranges.push((low, high));
    }
    if ranges.is_empty() {
        Err(PatternError::Nobody)
    } else {
        Ok(PatternStep::Range { within, ranges })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fits(pattern: &str, name: &str) -> bool {
        Pattern::parse(pattern).expect(pattern).fits(name)
    }

    #[test]
    fn each_part_stands_for_what_the_table_says() {
        for (pattern, name) in [
            ("", "chat:a"),
            ("*", ""),
            ("chat:*", "chat:"),
            ("chat:?", "chat:ä"),
            ("*:a", "x:a:a"),
            ("a*b*c", "aXbbYc"),
            ("a**", "a"),
            ("[ab]c", "bc"),
            ("[a-cx]", "b"),
            ("[a-cx]", "x"),
            ("[!a-c]", "d"),
            (r"[\]\-a]", "-"),
            ("{chat,game}:1", "game:1"),
            ("{chat:{a,b*},}", "chat:bob"),
            ("{chat:{a,b*},}", ""),
            ("{a}", "a"),
            ("{[,}],\\,}", ","),
            ("a,b}", "a,b}"),
            (r"\*\{", "*{"),
        ] {
            assert!(fits(pattern, name), "{pattern} {name}");
        }
        for (pattern, name) in [
            ("chat", "chat:a"),
            ("chat:?", "chat:"),
            ("a*b", "ab:"),
            ("?", ""),
            ("*:b", "x:a"),
            ("[ab]", "ab"),
            ("[!ab]", "a"),
            ("[!ab]", ""),
            ("{a,b}", "a,b"),
            ("{a,b}", ""),
            ("{a,b}c", "b"),
            (r"\*", "a"),
        ] {
            assert!(!fits(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn mistakes_are_named() {
        for (text, error) in [
            ("a{b,c", PatternError::Open('{')),
            ("[ab", PatternError::Open('[')),
            ("[a-]", PatternError::Open('[')),
            ("[]", PatternError::Nobody),
            ("[z-a]", PatternError::Nobody),
            ("a\\", PatternError::Escape),
        ] {
            assert_eq!(Pattern::parse(text), Err(error), "{text}");
        }
        let long = Pattern::parse(&"a".repeat(STEPS_MAX + 1));
        assert_eq!(long, Err(PatternError::Long));
    }

    #[test]
    fn any_name_can_be_written_as_a_pattern() {
        for name in ["chat:a", "a*b?[c]{d,e}\\", "{"] {
            let pattern = Pattern::parse(&escaped(name)).expect(name);
            assert_eq!(pattern.name().as_deref(), Some(name));
            assert!(pattern.fits(name));
        }
        assert_eq!(Pattern::parse("a?").expect("a pattern").name(), None);
    }

    #[test]
    fn no_pattern_of_255_bytes_is_too_long_unless_it_has_many_lists() {
        let name = "b".repeat(255);
        let commas = format!("{{{}}}", ",".repeat(253));
        for (pattern, expected) in [
            ("*a".repeat(127), false),
            ("*b".repeat(127), true),
            ("?".repeat(255), true),
            (commas, false),
            ("{*,*}".repeat(LISTS_MAX), true),
        ] {
            assert_eq!(fits(&pattern, &name), expected, "{pattern}");
        }
        let lists = Pattern::parse(&"{a}".repeat(LISTS_MAX + 1));
        assert_eq!(lists, Err(PatternError::Lists));
    }

    /// Whether a text fits the steps from a place on, tried one way after the other.
    fn fits_slowly(steps: &[PatternStep], at: usize, name: &str) -> bool {
        let mut letters = name.chars();
        let first = letters.next();
        let go_on = |at| fits_slowly(steps, at, name);
        match steps.get(at) {
            None => name.is_empty(),
            Some(PatternStep::Jump(to)) => go_on(*to),
            Some(PatternStep::Fork(to)) => go_on(at + 1) || (*to != at + 1 && go_on(*to)),
            Some(PatternStep::Text) => {
                go_on(at + 1) || first.is_some() && fits_slowly(steps, at, letters.as_str())
            }
            Some(step) => {
                first.is_some_and(|it| step.takes(it))
                    && fits_slowly(steps, at + 1, letters.as_str())
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn all_ways_at_once_lead_where_one_after_the_other_does(
            pattern in r"([ab*?ä]|\[a-b\]|\[!a\]|\{[ab*]?(,[ab*?]{0,2}){0,2}\}){0,8}",
            name in "[abä]{0,6}",
        ) {
            let steps = steps(&pattern).expect("a pattern");
            let expected = pattern.is_empty() || fits_slowly(&steps, 0, &name);
            proptest::prop_assert_eq!(fits(&pattern, &name), expected);
        }
    }
}
