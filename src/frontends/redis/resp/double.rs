//! Floating-point numbers as text, as Redis 7.2 prints them.

/// Redis prints whole numbers up to this size as integers.
const INTEGER_MAX: f64 = (i64::MAX / 2) as f64;

/// Formats a number with the fewest digits that parse to the same number.
pub(crate) fn format_double(number: f64) -> String {
    if !number.is_finite() || number == 0.0 {
        return number.to_string().to_ascii_lowercase();
    } else if number.fract() == 0.0 && number.abs() <= INTEGER_MAX {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let (mantissa, exponent) = scientific.split_once('e').expect("the format has an exponent");
    let exponent: i32 = exponent.parse().expect("the exponent is an integer");
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32;
    let is_plain = match exponent - (digits - 1) {
        trailing_zeros @ 0.. => trailing_zeros < 8,
        last_place => last_place > -7 || exponent.abs() < 4,
    };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}
