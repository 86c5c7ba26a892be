//! Arbitrary-precision decimal numbers, in the notations of programming languages: `10.50`, `1.9e-05`, `1E+21`. Filters
//! compare them. As floats, 19-digit ids would lose their last digits.
use std::cmp::Ordering;

/// A parsed number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Decimal<'a> {
    /// How the number compares with zero.
    sign: Ordering,
    /// The position of the first significant digit: 1 = just before the decimal point, 0 = just after it.
    magnitude: i64,
    /// The significant digits: those written before the decimal point, and those after it.
    digits: (&'a str, &'a str),
}

impl<'a> Decimal<'a> {
    /// Parses a number; `None` if the string isn't one.
    pub(super) fn parse(text: &'a str) -> Option<Self> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (number, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let exponent: i32 = exponent.parse().ok()?;
        let (integer, fraction) = number.split_once('.').unwrap_or((number, "0"));
        let is_number = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
        if !is_number(integer) || !is_number(fraction) {
            return None;
        }
        let (mut integer, mut fraction) =
            (integer.trim_start_matches('0'), fraction.trim_end_matches('0'));
        let mut magnitude = integer.len() as i64;
        if integer.is_empty() {
            let digits = fraction.trim_start_matches('0');
            magnitude = -((fraction.len() - digits.len()) as i64);
            fraction = digits;
        }
        if fraction.is_empty() {
            integer = integer.trim_end_matches('0');
        }
        let sign = match (integer.is_empty() && fraction.is_empty(), text.starts_with('-')) {
            (true, _) => {
                return Some(Self { sign: Ordering::Equal, magnitude: 0, digits: ("", "") });
            }
            (false, true) => Ordering::Less,
            (false, false) => Ordering::Greater,
        };
        Some(Self { sign, magnitude: magnitude + i64::from(exponent), digits: (integer, fraction) })
    }

    /// Compares this number with another one.
    pub(super) fn compare(&self, other: &Self) -> Ordering {
        let by_absolute_value =
            self.magnitude.cmp(&other.magnitude).then_with(|| self.digits().cmp(other.digits()));
        let by_absolute_value = if self.sign == Ordering::Less {
            by_absolute_value.reverse()
        } else {
            by_absolute_value
        };
        self.sign.cmp(&other.sign).then(by_absolute_value)
    }

    fn digits(&self) -> impl Iterator<Item = u8> + use<'a> {
        self.digits.0.bytes().chain(self.digits.1.bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Decimal<'_> {
        Decimal::parse(text).expect(text)
    }

    #[test]
    fn numbers_are_ordered() {
        let numbers = [
            "-1e+21",
            "-10",
            "-9.5",
            "-0.1",
            "-1.9e-05",
            "0",
            "1.2e-7",
            "0.000019",
            "0.0005",
            "0.09",
            "0.1",
            "2",
            "10",
            "10.01",
            "1.001E2",
            "9007199254740992",
            "9007199254740993",
            "1e99999",
        ];
        for (index, one) in numbers.iter().enumerate() {
            for (other_index, other) in numbers.iter().enumerate() {
                assert_eq!(
                    parse(one).compare(&parse(other)),
                    index.cmp(&other_index),
                    "{one} {other}"
                );
            }
        }
    }

    #[test]
    fn different_notations_of_a_number_are_equal() {
        for forms in [
            ["-0.0", "00", "0e5"],
            ["1.9e-05", "0.000019", "+19E-6"],
            ["100", "1e2", "0100.00"],
            ["12.5", "0.125e+2", "1250e-2"],
        ] {
            for form in forms {
                assert_eq!(parse(form).compare(&parse(forms[0])), Ordering::Equal, "{form}");
            }
        }
        for other in
            ["", "-", "e5", "1e", "1e+", "1e5.5", "1e99999999999", "1.", ".5", "0x1", "NaN"]
        {
            assert_eq!(Decimal::parse(other), None, "{other:?}");
        }
    }
}
