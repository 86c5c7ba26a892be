//! Scores as text.
use std::ops::Bound;

use crate::resp::{Resp, format_double};
use orbweb_protocol::collection::Score;

/// Parses a number. One that is too large or too small for a float is invalid.
pub(super) fn parse(arg: &[u8]) -> Option<Score> {
    let text = str::from_utf8(arg).ok()?;
    let (number, mantissa) = (text.parse::<f64>().ok()?, text.split(['e', 'E']).next()?);
    let is_rounded_away =
        (number == 0.0 || number.is_infinite()) && mantissa.contains(|it| matches!(it, '1'..='9'));
    Score::new(number).filter(|_| !is_rounded_away)
}

/// Parses the minimum or the maximum of a range. `(` makes it exclusive.
pub(super) fn parse_bound(arg: &[u8]) -> Result<Bound<Score>, Resp> {
    // PHP passes null as an empty argument, which Redis reads as 0.
    let number = |arg: &[u8]| {
        let number = if arg.is_empty() {
            Some(0.0)
        } else {
            str::from_utf8(arg).ok()?.trim_start().parse().ok()
        };
        Score::new(number?)
    };
    let bound = match arg.strip_prefix(b"(") {
        Some(exclusive) => number(exclusive).map(Bound::Excluded),
        None => number(arg).map(Bound::Included),
    };
    bound.ok_or(Resp::static_error("ERR min or max is not a float"))
}

/// The reply for the value of a member.
pub(super) fn reply(value: &[u8]) -> Resp {
    Resp::Double(format(value))
}

/// The text for the value of a member.
pub(super) fn format(value: &[u8]) -> String {
    format_double(Score::from_bytes(value).get())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scores_are_formatted_as_in_redis() {
        for (text, expected) in [
            ("-0", "0"),
            ("1700000000123", "1700000000123"),
            ("1.5", "1.5"),
            ("0.1", "0.1"),
            ("1e18", "1000000000000000000"),
            ("1e20", "1e+20"),
            ("0.000001", "0.000001"),
            ("-2.5e-7", "-2.5e-7"),
            ("+Inf", "inf"),
        ] {
            assert_eq!(format(&parse(text.as_bytes()).expect(text).to_bytes()), expected);
        }
        assert_eq!(["nan", "1e999", "1e-999", " 1", ""].map(|it| parse(it.as_bytes())), [None; 5]);
    }
}
