//! Numbers as PHP reads, adds and serializes them.
use super::value::string_in;

/// PHP writes a float without an exponent if its first digit stands for one of these powers of ten.
const PLAIN_POWERS: std::ops::Range<i32> = -4..17;

/// A number of PHP.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum PhpNumber {
    Whole(i64),
    Float(f64),
}

impl PhpNumber {
    /// The number in a serialized value for which `is_numeric` is true.
    pub(super) fn of(serialized: &[u8]) -> Option<Self> {
        let text = |bytes| str::from_utf8(bytes).ok();
        match serialized {
            [b'i', b':', digits @ .., b';'] => text(digits)?.parse().ok().map(Self::Whole),
            b"d:INF;" => Some(Self::Float(f64::INFINITY)),
            b"d:-INF;" => Some(Self::Float(f64::NEG_INFINITY)),
            b"d:NAN;" => Some(Self::Float(f64::NAN)),
            [b'd', b':', digits @ .., b';'] => float(text(digits)?),
            _ => {
                let spaces = [' ', '\t', '\n', '\r', '\x0b', '\x0c'];
                let digits = text(string_in(serialized)?)?.trim_matches(spaces);
                digits.parse().ok().map(Self::Whole).or_else(|| float(digits))
            }
        }
    }

    /// The same for a value that is added, where null and truth values are numbers, too.
    pub(super) fn of_step(serialized: &[u8]) -> Option<Self> {
        match serialized {
            b"N;" | b"b:0;" => Some(Self::Whole(0)),
            b"b:1;" => Some(Self::Whole(1)),
            _ => Self::of(serialized),
        }
    }

    /// The sum. Beyond the whole numbers it is a float.
    pub(super) fn plus(self, other: Self) -> Self {
        let whole = match (self, other) {
            (Self::Whole(one), Self::Whole(other)) => one.checked_add(other),
            _ => None,
        };
        whole.map_or_else(|| Self::Float(self.as_float() + other.as_float()), Self::Whole)
    }

    /// Without its fraction.
    pub(super) fn truncated(self) -> i64 {
        match self {
            Self::Whole(whole) => whole,
            Self::Float(float) => float as i64,
        }
    }

    /// As `serialize` writes it.
    pub(super) fn serialized(self) -> String {
        match self {
            Self::Whole(whole) => format!("i:{whole};"),
            Self::Float(float) if float.is_nan() => "d:NAN;".to_owned(),
            Self::Float(f64::INFINITY) => "d:INF;".to_owned(),
            Self::Float(f64::NEG_INFINITY) => "d:-INF;".to_owned(),
            Self::Float(float) => {
                let scientific = format!("{float:e}");
                let (digits, power) = scientific.split_once('e').expect("it has an exponent");
                let power: i32 = power.parse().expect("an exponent is a number");
                match PLAIN_POWERS.contains(&power) {
                    true => format!("d:{float};"),
                    false if digits.contains('.') => format!("d:{digits}E{power:+};"),
                    false => format!("d:{digits}.0E{power:+};"),
                }
            }
        }
    }

    fn as_float(self) -> f64 {
        match self {
            Self::Whole(whole) => whole as f64,
            Self::Float(float) => float,
        }
    }
}

/// Rust reads the same floats as PHP, and words such as `inf` beside them.
fn float(text: &str) -> Option<PhpNumber> {
    let has_no_word = text.bytes().all(|byte| byte.is_ascii_digit() || b"+-.eE".contains(&byte));
    text.parse().ok().filter(|_| has_no_word).map(PhpNumber::Float)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_written_as_php_does() {
        for (value, step, sum) in [
            ("i:41;", "b:1;", "i:42;"),
            (r#"s:2:"41";"#, "i:1;", "i:42;"),
            (r#"s:3:" 7 ";"#, r#"s:2:"+1";"#, "i:8;"),
            (r#"s:3:"1.5";"#, "i:1;", "d:2.5;"),
            (r#"s:3:"1e2";"#, "i:1;", "d:101;"),
            ("d:0.1;", "d:0.2;", "d:0.30000000000000004;"),
            ("d:-0;", "d:-0;", "d:-0;"),
            ("i:9223372036854775807;", "i:1;", "d:9.223372036854776E+18;"),
            ("d:1.0E+16;", "N;", "d:10000000000000000;"),
            ("d:1.0E+17;", "N;", "d:1.0E+17;"),
            ("d:0.0001;", "N;", "d:0.0001;"),
            ("d:1.0E-5;", "N;", "d:1.0E-5;"),
            ("d:1.0E+308;", "d:1.0E+308;", "d:INF;"),
            ("d:INF;", "d:-INF;", "d:NAN;"),
        ] {
            let (value, step) =
                (PhpNumber::of(value.as_bytes()), PhpNumber::of_step(step.as_bytes()));
            assert_eq!(value.expect(sum).plus(step.expect(sum)).serialized(), sum);
        }
    }

    #[test]
    fn other_values_are_no_numbers() {
        for text in ["N;", "b:1;", "a:0:{}", r#"s:0:"";"#, r#"s:3:"inf";"#, r#"s:2:"1x";"#] {
            assert_eq!(PhpNumber::of(text.as_bytes()), None, "{text}");
        }
    }
}
