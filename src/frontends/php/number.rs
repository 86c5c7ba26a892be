//! Adds and serializes numbers as PHP does. `tokenizer` parses them.

/// PHP writes a float in fixed notation if its decimal exponent is in this range.
const FIXED_NOTATION_EXPONENTS: std::ops::Range<i32> = -4..17;

/// A PHP integer or float.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum PhpNumber {
    /// PHP's `int`.
    Integer(i64),
    /// PHP's `float`.
    Float(f64),
}

impl PhpNumber {
    /// Returns the sum. An integer overflow yields a float.
    pub fn plus(self, other: Self) -> Self {
        let integer = match (self, other) {
            (Self::Integer(left), Self::Integer(other)) => left.checked_add(other),
            _ => None,
        };
        integer.map_or_else(|| Self::Float(self.as_float() + other.as_float()), Self::Integer)
    }

    /// Returns the integer part.
    pub(crate) fn truncated(self) -> i64 {
        match self {
            Self::Integer(integer) => integer,
            Self::Float(float) => float as i64,
        }
    }

    /// Formats the number as PHP's `serialize` does.
    pub fn serialized(self) -> String {
        match self {
            Self::Integer(integer) => format!("i:{integer};"),
            Self::Float(float) if float.is_nan() => "d:NAN;".to_owned(),
            Self::Float(f64::INFINITY) => "d:INF;".to_owned(),
            Self::Float(f64::NEG_INFINITY) => "d:-INF;".to_owned(),
            Self::Float(float) => {
                let scientific = format!("{float:e}");
                let (digits, exponent) = scientific.split_once('e').expect("it has an exponent");
                let exponent: i32 = exponent.parse().expect("an exponent is a number");
                match FIXED_NOTATION_EXPONENTS.contains(&exponent) {
                    true => format!("d:{float};"),
                    false if digits.contains('.') => format!("d:{digits}E{exponent:+};"),
                    false => format!("d:{digits}.0E{exponent:+};"),
                }
            }
        }
    }

    fn as_float(self) -> f64 {
        match self {
            Self::Integer(integer) => integer as f64,
            Self::Float(float) => float,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_are_serialized_as_in_php() {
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
                (PhpNumber::parse(value.as_bytes()), PhpNumber::parse_operand(step.as_bytes()));
            assert_eq!(value.expect(sum).plus(step.expect(sum)).serialized(), sum);
        }
    }

    #[test]
    fn non_numeric_values_are_rejected() {
        for text in ["N;", "b:1;", "a:0:{}", r#"s:0:"";"#, r#"s:3:"inf";"#, r#"s:2:"1x";"#] {
            assert_eq!(PhpNumber::parse(text.as_bytes()), None, "{text}");
        }
    }
}
