//! Glob patterns for channel names:
//!
//! | syntax | matches |
//! | --- | --- |
//! | `*` | any string, including the empty one |
//! | `?` | one character |
//! | `[ab]`, `[a-z]` | one of these characters |
//! | `[!ab]` | one character that isn't among these |
//! | `{a,b*}` | any of these patterns |
//! | `\*` | the character after the backslash |
//!
//! A pattern compiles to a list of instructions, which a bit-parallel NFA runs without backtracking. So the time to
//! match a name is linear in its length.
use thiserror::Error;

use self::nfa::Nfa;

mod nfa;

/// The maximum number of instructions: enough for an escaped name of 255 bytes, and for any pattern of 255 bytes.
const INSTRUCTIONS_MAX: usize = 511;
/// The maximum number of brace groups. Each one costs time at every character of a name.
const GROUPS_MAX: usize = 16;

/// Why a string isn't a valid pattern.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum PatternError {
    /// A bracket or brace isn't closed.
    #[error("`{0}` isn't closed")]
    Unclosed(char),
    /// A character class is empty or has a reversed range.
    #[error("`[…]` must contain at least one character, and ranges must be ascending")]
    EmptyClass,
    /// The pattern ends with a backslash.
    #[error("a trailing `\\` escapes nothing; write `\\\\` to match a backslash")]
    TrailingBackslash,
    /// The pattern needs too many instructions.
    #[error("the pattern is too long")]
    TooLong,
    /// The pattern has too many brace groups.
    #[error("the pattern has more than {GROUPS_MAX} `{{…}}` groups")]
    TooManyGroups,
}

/// A compiled glob pattern. The module documentation describes the syntax.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pattern {
    program: Vec<Instruction>,
    nfa: Nfa,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Instruction {
    /// Matches this character.
    Char(char),
    /// Matches any character.
    AnyChar,
    /// Matches any string.
    Star,
    /// Matches a character in one of these ranges or, unless `inclusive`, in none of them.
    Class { inclusive: bool, ranges: Vec<(char, char)> },
    /// Continues both at the next instruction and at this index, without consuming input.
    Split(usize),
    /// Continues at this index, without consuming input.
    Jump(usize),
}

/// A brace group that isn't closed yet.
struct Group {
    /// The index of the split before its last alternative.
    split: usize,
    /// The indexes of the jumps after the other alternatives, which lead to the end of the group.
    jumps: Vec<usize>,
}

impl Pattern {
    /// Parses a pattern. The empty pattern matches every name.
    pub fn parse(text: &str) -> Result<Self, PatternError> {
        let program = if text.is_empty() { vec![Instruction::Star] } else { compile(text)? };
        let nfa = Nfa::new(&program);
        Ok(Self { program, nfa })
    }

    /// The only name that matches, if the pattern is a literal.
    pub fn literal(&self) -> Option<String> {
        let as_char = |instruction: &Instruction| match instruction {
            Instruction::Char(as_char) => Some(*as_char),
            _ => None,
        };
        self.program.iter().map(as_char).collect()
    }

    /// Whether the pattern matches a name.
    pub fn matches(&self, name: &str) -> bool {
        self.nfa.matches(name)
    }
}

impl Instruction {
    /// Whether this is a single-character instruction that matches `ch`.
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
    // Where the last brace group has ended, and how many there are.
    let (mut last_group_end, mut group_count) = (None, 0);
    let mut chars = text.chars();
    while let Some(ch) = chars.next() {
        let instruction = match (ch, groups.last_mut()) {
            ('*', _) if program.last() == Some(&Instruction::Star) => {
                if last_group_end != Some(program.len()) {
                    // Consecutive stars are equivalent to one.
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
                for jump in &group.jumps {
                    program[*jump] = end.clone();
                }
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

/// Returns the pattern that matches only this name.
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

/// Parses a character class, starting after its `[`.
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
        assert_eq!(Pattern::parse("a?").expect("a valid pattern").literal(), None);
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

    /// The reference matcher: whether `name` matches the program from index `pc` on.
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
            let program = compile(&pattern).expect("a valid pattern");
            let expected = pattern.is_empty() || matches_by_backtracking(&program, 0, &name);
            proptest::prop_assert_eq!(is_match(&pattern, &name), expected);
        }
    }
}
