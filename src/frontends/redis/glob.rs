//! Redis' glob-style patterns: `*`, `?`, `[ab]`, `[^a]`, `[a-z]`, and `\` to escape a byte.
use super::resp::Resp;
use orbweb_client::bus::PatternSyntax;

/// The syntax of `PSUBSCRIBE`, for the bus.
pub(super) const SYNTAX: PatternSyntax = PatternSyntax { matches, literals };
/// Maximum pattern length. Matching takes O(pattern length × name length) time.
pub const PATTERN_BYTES_MAX: usize = 1 << 10;

/// Returns a client's pattern, or an error if it is too long.
pub(super) fn check_length(pattern: &[u8]) -> Result<&[u8], Resp> {
    match pattern.len() {
        ..=PATTERN_BYTES_MAX => Ok(pattern),
        bytes => Err(Resp::error(format!(
            "ERR the pattern has {bytes} bytes; at most {PATTERN_BYTES_MAX} are allowed"
        ))),
    }
}

/// Whether a pattern matches a name. As in Redis, only the empty pattern matches the empty name.
pub fn matches(mut pattern: &[u8], mut name: &[u8]) -> bool {
    if name.is_empty() {
        return pattern.is_empty();
    }
    // After a mismatch, it is enough to backtrack to the last star and let it consume one more byte.
    let (mut pattern_after_star, mut name_after_star) = (None, name);
    while let [byte, rest @ ..] = name {
        if let [b'*', pattern_rest @ ..] = pattern {
            if pattern_rest.is_empty() {
                return true;
            }
            (pattern, pattern_after_star, name_after_star) =
                (pattern_rest, Some(pattern_rest), name);
        } else if let Some(pattern_rest) = match_byte(pattern, *byte) {
            (pattern, name) = (pattern_rest, rest);
        } else if let Some(pattern_rest) = pattern_after_star {
            name_after_star = &name_after_star[1..];
            (pattern, name) = (pattern_rest, name_after_star);
        } else {
            return false;
        }
    }
    pattern.iter().all(|byte| *byte == b'*')
}

/// Returns the runs of literal bytes between the wildcards and classes of a pattern.
fn literals(mut pattern: &[u8]) -> Vec<Vec<u8>> {
    let (mut runs, mut run) = (Vec::new(), Vec::new());
    loop {
        pattern = match pattern {
            [] => break,
            [b'*' | b'?', rest @ ..] => rest,
            [b'[', b'^', class @ ..] | [b'[', class @ ..] => scan_class(class, 0).1,
            [b'\\', literal, rest @ ..] | [literal, rest @ ..] => {
                run.push(*literal);
                pattern = rest;
                continue;
            }
        };
        runs.push(std::mem::take(&mut run));
    }
    runs.push(run);
    runs
}

/// Returns the rest of the pattern if its first element matches the byte.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', b'^', class @ ..] => match_class(class, byte, false),
        [b'[', class @ ..] => match_class(class, byte, true),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

fn match_class(class: &[u8], byte: u8, expected: bool) -> Option<&[u8]> {
    let (found, rest) = scan_class(class, byte);
    (found == expected).then_some(rest)
}

/// Returns whether a class contains the byte, and the rest of the pattern. An unterminated class extends to the end.
fn scan_class(mut class: &[u8], byte: u8) -> (bool, &[u8]) {
    let mut found = false;
    loop {
        let (members, rest) = match class {
            [b'\\', literal, rest @ ..] => (*literal..=*literal, rest),
            [b']', rest @ ..] | rest @ [] => return (found, rest),
            [first, b'-', second, rest @ ..] => (*first.min(second)..=*first.max(second), rest),
            [literal, rest @ ..] => (*literal..=*literal, rest),
        };
        found |= members.contains(&byte);
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pattern_element_matches_correctly() {
        for (pattern, matching, other) in [
            ("socket.io#/#*", "socket.io#/#", "socket.io#/a#"),
            ("h?llo", "hallo", "hllo"),
            ("*a*b", "xaxabb", "xaxabc"),
            ("[c-a]x", "bx", "dx"),
            ("[^ab]", "!", "a"),
            ("[!a]", "!", "b"),
            (r"\*[\]]", "*]", "a]"),
            ("{a,b}", "{a,b}", "a"),
            ("a[bc", "ac", "a["),
            (r"a\", r"a\", "a"),
        ] {
            assert!(matches(pattern.as_bytes(), matching.as_bytes()), "{pattern} {matching}");
            assert!(!matches(pattern.as_bytes(), other.as_bytes()), "{pattern} {other}");
        }
    }

    #[test]
    fn the_literals_are_the_text_between_wildcards_and_classes() {
        assert_eq!(literals(br"*user:?[^a\]]x\*y[bc"), [&b""[..], b"user:", b"", b"x*y", b""]);
    }

    proptest::proptest! {
        #[test]
        fn a_matching_name_contains_each_literal(
            pattern in r"[ab*?^\[\]\\-]{0,8}",
            names in proptest::collection::vec(r"[ab*^\]\\-]{0,4}", 50),
        ) {
            for name in names.iter().filter(|it| matches(pattern.as_bytes(), it.as_bytes())) {
                for literal in literals(pattern.as_bytes()) {
                    proptest::prop_assert!(name.contains(str::from_utf8(&literal).unwrap()));
                }
            }
        }
    }

    #[test]
    fn many_stars_do_not_cause_exponential_backtracking() {
        assert!(!matches(format!("{}b", "*a".repeat(200)).as_bytes(), &[b'a'; 2_000]));
    }
}
