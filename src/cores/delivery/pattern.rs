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
//! A pattern becomes a list of steps, and `nfa` follows all ways through them at once. So the time to compare a name
//! grows with its length alone.
use thiserror::Error;

use self::nfa::Nfa;

mod nfa;

/// Most steps of a pattern: a name of 255 bytes fits in, and so does any pattern of 255 bytes.
const INSTRUCTIONS_MAX: usize = 511;
/// Most lists in braces. Each takes time at each character of a name.
const GROUPS_MAX: usize = 16;

/// Why a text is no pattern.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum PatternError {
    /// A bracket has no other end.
    #[error("`{0}` isn't closed")]
    Unclosed(char),
    /// No character can be among those in brackets.
    #[error("`[…]` needs a character, and the lower end of a range first")]
    EmptyClass,
    /// Nothing is behind the last backslash.
    #[error("a `\\` at the end stands for nothing: write `\\\\`")]
    TrailingBackslash,
    /// It has too many steps.
    #[error("it is too long")]
    TooLong,
    /// It has too many lists in braces.
    #[error("it has more than {GROUPS_MAX} lists in `{{…}}`")]
    TooManyGroups,
}

/// A pattern; see the module.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pattern {
    program: Vec<Instruction>,
    nfa: Nfa,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Instruction {
    /// This character.
    Char(char),
    /// Any character.
    AnyChar,
    /// Any text.
    Star,
    /// A character in one of these ranges, or in none of them.
    Class { inclusive: bool, ranges: Vec<(char, char)> },
    /// Nothing: the next step or this one.
    Split(usize),
    /// Nothing: this step follows.
    Jump(usize),
}

/// Alternatives that aren't closed yet.
struct Group {
    /// The fork before the last of them.
    split: usize,
    /// The jumps behind the others, which lead to the end.
    jumps: Vec<usize>,
}

impl Pattern {
    /// Reads a pattern. Every name fits an empty one.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        let program = if text.is_empty() { vec![Instruction::Star] } else { compile(text)? };
        let nfa = Nfa::new(&program);
        Ok(Self { program, nfa })
    }

    /// The only name that fits, if there is one.
    pub fn literal(&self) -> Option<String> {
        let as_char = |instruction: &Instruction| match instruction {
            Instruction::Char(as_char) => Some(*as_char),
            _ => None,
        };
        self.program.iter().map(as_char).collect()
    }

    /// Whether a name fits.
    pub fn matches(&self, name: &str) -> bool {
        self.nfa.matches(name)
    }
}

impl Instruction {
    /// Whether it stands for one character, and for this one.
    fn accepts(&self, ch: char) -> bool {
        match self {
            Self::Char(expected) => *expected == ch,
            Self::AnyChar => true,
            Self::Class { inclusive, ranges } => {
                ranges.iter().any(|(low, high)| (*low..=*high).contains(&ch)) == *inclusive
            }
            Self::Star | Self::Split(_) | Self::Jump(_) => false,
        }
    }
}

fn compile(text: &str) -> Result<Vec<Instruction>, PatternError> {
    let (mut program, mut groups) = (Vec::new(), Vec::<Group>::new());
    // Where the last list has ended, and how many there are.
    let (mut last_group_end, mut group_count) = (None, 0);
    let mut chars = text.chars();
    while let Some(ch) = chars.next() {
        let instruction = match (ch, groups.last_mut()) {
            ('*', _) if program.last() == Some(&Instruction::Star) => {
                if last_group_end != Some(program.len()) {
                    // Two of them are like one.
                    continue;
                }
                program.push(Instruction::Jump(program.len() + 1));
                Instruction::Star
            }
            ('*', _) => Instruction::Star,
            ('?', _) => Instruction::AnyChar,
            ('\\', _) => Instruction::Char(chars.next().ok_or(PatternError::TrailingBackslash)?),
            ('[', _) => parse_class(&mut chars)?,
            ('{', _) => {
                group_count += 1;
                groups.push(Group { split: program.len(), jumps: Vec::new() });
                Instruction::Split(program.len() + 1)
            }
            (',', Some(group)) => {
                group.jumps.push(program.len());
                program.push(Instruction::Jump(0));
                program[group.split] = Instruction::Split(program.len());
                group.split = program.len();
                Instruction::Split(program.len() + 1)
            }
            ('}', Some(group)) => {
                let end = Instruction::Jump(program.len());
                group.jumps.iter().for_each(|jump| program[*jump] = end.clone());
                groups.pop();
                last_group_end = Some(program.len());
                continue;
            }
            (ch, _) => Instruction::Char(ch),
        };
        program.push(instruction);
        if program.len() > INSTRUCTIONS_MAX {
            return Err(PatternError::TooLong);
        }
        if group_count > GROUPS_MAX {
            return Err(PatternError::TooManyGroups);
        }
    }
    if groups.is_empty() { Ok(program) } else { Err(PatternError::Unclosed('{')) }
}

/// The pattern that only this name fits.
pub fn escape(name: &str) -> String {
    let mut pattern = String::with_capacity(name.len());
    for ch in name.chars() {
        if matches!(ch, '*' | '?' | '\\' | '[' | '{') {
            pattern.push('\\');
        }
        pattern.push(ch);
    }
    pattern
}

/// Reads what is behind a `[`.
fn parse_class(chars: &mut std::str::Chars<'_>) -> Result<Instruction, PatternError> {
    let inclusive = !chars.as_str().starts_with('!');
    if !inclusive {
        chars.next();
    }
    let mut ranges = Vec::new();
    let mut next = || match chars.next() {
        Some('\\') => chars.next().map(|ch| (ch, true)),
        ch => ch.map(|ch| (ch, false)),
    };
    let unclosed = PatternError::Unclosed('[');
    let mut ch = next().ok_or(unclosed)?;
    while ch != (']', false) {
        let (low, mut high) = (ch.0, ch.0);
        ch = next().ok_or(unclosed)?;
        if ch == ('-', false) {
            high = next().ok_or(unclosed)?.0;
            ch = next().ok_or(unclosed)?;
        }
        if low > high {
            return Err(PatternError::EmptyClass);
        }
        ranges.push((low, high));
    }
    if ranges.is_empty() {
        Err(PatternError::EmptyClass)
    } else {
        Ok(Instruction::Class { inclusive, ranges })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_match(pattern: &str, name: &str) -> bool {
        Pattern::parse(pattern).expect(pattern).matches(name)
    }

    #[test]
    fn each_syntax_element_matches_as_documented() {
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
            assert!(is_match(pattern, name), "{pattern} {name}");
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
            assert!(!is_match(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn invalid_patterns_return_specific_errors() {
        for (text, error) in [
            ("a{b,c", PatternError::Unclosed('{')),
            ("[ab", PatternError::Unclosed('[')),
            ("[a-]", PatternError::Unclosed('[')),
            ("[]", PatternError::EmptyClass),
            ("[z-a]", PatternError::EmptyClass),
            ("a\\", PatternError::TrailingBackslash),
        ] {
            assert_eq!(Pattern::parse(text), Err(error), "{text}");
        }
        let long = Pattern::parse(&"a".repeat(INSTRUCTIONS_MAX + 1));
        assert_eq!(long, Err(PatternError::TooLong));
    }

    #[test]
    fn any_name_can_be_escaped_as_a_pattern() {
        for name in ["chat:a", "a*b?[c]{d,e}\\", "{"] {
            let pattern = Pattern::parse(&escape(name)).expect(name);
            assert_eq!(pattern.literal().as_deref(), Some(name));
            assert!(pattern.matches(name));
        }
        assert_eq!(Pattern::parse("a?").expect("a pattern").literal(), None);
    }

    #[test]
    fn any_pattern_of_255_bytes_compiles_unless_it_has_too_many_groups() {
        let name = "b".repeat(255);
        let commas = format!("{{{}}}", ",".repeat(253));
        for (pattern, expected) in [
            ("*a".repeat(127), false),
            ("*b".repeat(127), true),
            ("?".repeat(255), true),
            (commas, false),
            ("{*,*}".repeat(GROUPS_MAX), true),
        ] {
            assert_eq!(is_match(&pattern, &name), expected, "{pattern}");
        }
        let too_many = Pattern::parse(&"{a}".repeat(GROUPS_MAX + 1));
        assert_eq!(too_many, Err(PatternError::TooManyGroups));
    }

    /// Whether a text fits the steps from a place on, tried one way after the other.
    fn matches_by_backtracking(program: &[Instruction], pc: usize, name: &str) -> bool {
        let mut chars = name.chars();
        let first = chars.next();
        let continue_at = |pc| matches_by_backtracking(program, pc, name);
        match program.get(pc) {
            None => name.is_empty(),
            Some(Instruction::Jump(to)) => continue_at(*to),
            Some(Instruction::Split(to)) => {
                continue_at(pc + 1) || (*to != pc + 1 && continue_at(*to))
            }
            Some(Instruction::Star) => {
                continue_at(pc + 1)
                    || first.is_some() && matches_by_backtracking(program, pc, chars.as_str())
            }
            Some(instruction) => {
                first.is_some_and(|it| instruction.accepts(it))
                    && matches_by_backtracking(program, pc + 1, chars.as_str())
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn the_nfa_agrees_with_a_backtracking_matcher(
            pattern in r"([ab*?ä]|\[a-b\]|\[!a\]|\{[ab*]?(,[ab*?]{0,2}){0,2}\}){0,8}",
            name in "[abä]{0,6}",
        ) {
            let program = compile(&pattern).expect("a pattern");
            let expected = pattern.is_empty() || matches_by_backtracking(&program, 0, &name);
            proptest::prop_assert_eq!(is_match(&pattern, &name), expected);
        }
    }
}
