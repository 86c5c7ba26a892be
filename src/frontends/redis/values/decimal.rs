//! The arithmetic of `INCRBYFLOAT`. Redis adds 80-bit floats and prints 17 decimal places, so 0.1 + 0.2 gives 0.3. With
//! 64-bit floats it wouldn't, so this module uses fixed-point numbers with 17 places unless they overflow.
use crate::errors::NOT_A_FLOAT;
use crate::resp::Resp;

const DECIMAL_PLACES: usize = 17;
/// Maximum length of a number, as in Redis.
const NUMBER_BYTES_MAX: usize = 5 << 10;

/// Returns the sum of two numbers, formatted without an exponent.
pub(super) fn sum(left: &[u8], right: &[u8]) -> Result<String, Resp> {
    let approximate = parse_float(left)? + parse_float(right)?;
    if !approximate.is_finite() {
        return Err(Resp::static_error("ERR increment would produce NaN or Infinity"));
    }
    let exact = parse_fixed_point(left)
        .zip(parse_fixed_point(right))
        .and_then(|(left, right)| left.checked_add(right));
    let Some(exact) = exact else { return Ok(approximate.to_string()) };
    let digits = format!("{:0>width$}", exact.unsigned_abs(), width = DECIMAL_PLACES + 1);
    let (integer, fraction) = digits.split_at(digits.len() - DECIMAL_PLACES);
    let text = format!("{}{integer}.{fraction}", if exact < 0 { "-" } else { "" });
    Ok(text.trim_end_matches('0').trim_end_matches('.').to_owned())
}

pub(super) fn parse_float(arg: &[u8]) -> Result<f64, Resp> {
    let text = str::from_utf8(arg).ok().filter(|text| text.len() < NUMBER_BYTES_MAX);
    let number = text.and_then(|text| text.parse().ok()).filter(|number: &f64| !number.is_nan());
    number.ok_or(NOT_A_FLOAT)
}

/// Parses a number into units of the last decimal place.
fn parse_fixed_point(arg: &[u8]) -> Option<i128> {
    let text = str::from_utf8(arg).ok()?;
    let (number, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits: i128 = format!("{integer}{fraction}").parse().ok()?;
    let shift =
        i64::from(exponent.parse::<i32>().ok()?) + DECIMAL_PLACES as i64 - fraction.len() as i64;
    let factor = 10_i128.checked_pow(shift.unsigned_abs().try_into().ok()?);
    match factor {
        _ if shift >= 0 => digits.checked_mul(factor?),
        Some(factor) => Some(digits.checked_add(digits.signum() * factor / 2)? / factor),
        None => Some(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_have_no_rounding_noise_and_no_exponent() {
        for [left, right, expected] in [
            ["0.1", "0.2", "0.3"],
            ["5.0e3", "2E2", "5200"],
            ["-.5", "+0.5", "0"],
            ["1", "-1.25", "-0.25"],
            ["0", "16e-18", "0.00000000000000002"],
            ["3.", "1e-300", "3"],
            ["1e22", "1", "10000000000000000000000"],
        ] {
            assert_eq!(sum(left.as_bytes(), right.as_bytes()).as_deref(), Ok(expected));
        }
    }
}
