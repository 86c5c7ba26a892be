//! Human-readable byte sizes, such as `2GiB`.
use std::fmt;

use toml::Value;

use super::value::{Raw, SettingValue};

/// A number of bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ByteSize(pub u64);

/// Units, largest first. Units with an `i`, and single letters, are powers of 1024.
const UNITS: [(&str, u64); 12] = [
    ("tib", 1 << 40),
    ("gib", 1 << 30),
    ("mib", 1 << 20),
    ("kib", 1 << 10),
    ("tb", 1_000_000_000_000),
    ("gb", 1_000_000_000),
    ("mb", 1_000_000),
    ("kb", 1_000),
    ("t", 1 << 40),
    ("g", 1 << 30),
    ("m", 1 << 20),
    ("k", 1 << 10),
];

impl ByteSize {
    fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        let unit = UNITS.iter().find(|(unit, _)| text.ends_with(unit));
        let (number, factor) = match unit {
            Some((unit, factor)) => (text.strip_suffix(unit)?, *factor),
            None => (text.strip_suffix('b').unwrap_or(&text), 1),
        };
        let number = number.trim();
        if let Ok(integer) = number.parse::<u64>() {
            return integer.checked_mul(factor).map(Self);
        }
        let is_decimal = number.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        let bytes = number.parse::<f64>().ok().filter(|_| is_decimal)? * factor as f64;
        (bytes < i64::MAX as f64).then_some(Self(bytes as u64))
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exact = |unit: u64| self.0 > 0 && self.0.is_multiple_of(unit);
        match self.0 {
            n if exact(1 << 30) => write!(f, "{}GiB", n >> 30),
            n if exact(1 << 20) => write!(f, "{}MiB", n >> 20),
            n if exact(1 << 10) => write!(f, "{}KiB", n >> 10),
            n => write!(f, "{n}"),
        }
    }
}

impl SettingValue for ByteSize {
    const ALLOWED: &'static str = "a size such as \"2GiB\" or \"512MB\", or a number of bytes";

    fn read(raw: Raw<'_>) -> Option<Self> {
        match raw {
            Raw::Toml(Value::Integer(bytes)) => u64::try_from(*bytes).ok().map(Self),
            _ => Self::parse(raw.text()?),
        }
    }

    fn show(&self) -> Option<Value> {
        Some(Value::String(self.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn human_readable_sizes_are_parsed() {
        for (text, bytes) in [
            ("2GiB", 2 << 30),
            ("2 gib", 2 << 30),
            ("2G", 2 << 30),
            ("1.5g", 3 << 29),
            ("512MB", 512_000_000),
            ("64k", 65_536),
            ("100", 100),
            ("100b", 100),
        ] {
            assert_eq!(ByteSize::parse(text), Some(ByteSize(bytes)), "{text}");
        }
        for text in ["", "GiB", "-1", "1e9", "nan", "inf", "2 boxes", "99999999999999T", "1..2"] {
            assert_eq!(ByteSize::parse(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_round_trip() {
        for bytes in [0, 1, 1000, 1024, 3 << 29, 5 << 30] {
            let displayed = ByteSize(bytes).to_string();
            assert_eq!(ByteSize::parse(&displayed), Some(ByteSize(bytes)), "{displayed}");
        }
    }
}
