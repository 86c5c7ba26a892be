//! The patterns of Redis: `*`, `?`, `[ab]`, `[^a]`, `[a-z]`, and `\` before a byte that stands for itself.
use super::resp::Resp;

/// Longest pattern. Matching takes at most the length of the pattern times that of the name.
pub const PATTERN_BYTES_MAX: usize = 1 << 10;

/// The pattern of a client, unless it is too long.
pub(super) fn checked(pattern: &[u8]) -> Result<&[u8], Resp> {
    match pattern.len() {
        ..=PATTERN_BYTES_MAX => Ok(pattern),
        bytes => Err(Resp::error(format!(
            "ERR the pattern has {bytes} bytes; at most {PATTERN_BYTES_MAX} are allowed"
        ))),
    }
}

/// Whether a pattern fits a name. As in Redis, only the empty pattern fits the empty name.
pub fn fits(mut pattern: &[u8], mut name: &[u8]) -> bool {
    if name.is_empty() {
        return pattern.is_empty();
    }
    // After a mismatch, it is enough to let the last star take one more byte.
    let (mut behind_star, mut left_by_star) = (None, name);
    while let [byte, rest @ ..] = name {
        if let [b'*', behind @ ..] = pattern {
            if behind.is_empty() {
                return true;
            }
            (pattern, behind_star, left_by_star) = (behind, Some(behind), name);
        } else if let Some(behind) = take(pattern, *byte) {
            (pattern, name) = (behind, rest);
        } else if let Some(behind) = behind_star {
            left_by_star = &left_by_star[1..];
            (pattern, name) = (behind, left_by_star);
        } else {
            return false;
        }
    }
    pattern.iter().all(|byte| *byte == b'*')
}

/// The rest of a pattern, if its first part fits a byte.
fn take(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', b'^', class @ ..] => take_class(class, byte, false),
        [b'[', class @ ..] => take_class(class, byte, true),
        [b'\\', plain, rest @ ..] | [plain, rest @ ..] => (*plain == byte).then_some(rest),
    }
}

/// A class without `]` ends with the pattern.
fn take_class(mut class: &[u8], byte: u8, wanted: bool) -> Option<&[u8]> {
    let mut found = false;
    loop {
        let (members, rest) = match class {
            [b'\\', plain, rest @ ..] => (*plain..=*plain, rest),
            [b']', rest @ ..] | rest @ [] => return (found == wanted).then_some(rest),
            [one, b'-', other, rest @ ..] => (*one.min(other)..=*one.max(other), rest),
            [plain, rest @ ..] => (*plain..=*plain, rest),
        };
        found |= members.contains(&byte);
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_a_pattern_fits_what_it_should() {
        for (pattern, fitting, other) in [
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
            assert!(fits(pattern.as_bytes(), fitting.as_bytes()), "{pattern} {fitting}");
            assert!(!fits(pattern.as_bytes(), other.as_bytes()), "{pattern} {other}");
        }
    }

    #[test]
    fn many_stars_take_no_exponential_time() {
        assert!(!fits(format!("{}b", "*a".repeat(200)).as_bytes(), &[b'a'; 2_000]));
    }
}
