//! Fuzzes the validation of client payloads. The fast check must agree with a byte-by-byte reference implementation.
use orbweb_protocol::payload::{DIGITS_MAX, NESTING_MAX, check};
use serde_json::value::RawValue;

use super::{outcome, seeds::string_literals, size_bucket};

pub(crate) fn run(input: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(input);
    // Production code checks only valid JSON, but the check must not panic on other input.
    let checked = check(&text);
    if serde_json::from_str::<&RawValue>(&text).is_err() {
        return outcome("not JSON");
    }
    let (depth, digits) = measure(&text);
    let valid = depth <= NESTING_MAX && digits <= DIGITS_MAX;
    assert_eq!(checked.is_ok(), valid, "{depth} levels, {digits} digits");
    outcome((size_bucket(depth), size_bucket(digits)))
}

/// Returns the maximum nesting depth and the longest run of digits, outside of strings.
fn measure(json: &str) -> (usize, usize) {
    let (mut depth, mut max_depth, mut digits, mut max_digits) = (0_usize, 0, 0, 0);
    let (mut in_string, mut escaped) = (false, false);
    for byte in json.bytes() {
        if in_string {
            in_string = escaped || byte != b'"';
            escaped = !escaped && byte == b'\\';
            continue;
        }
        digits = if byte.is_ascii_digit() { digits + 1 } else { 0 };
        match byte {
            b'"' => in_string = true,
            b'[' | b'{' => depth += 1,
            b']' | b'}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        max_depth = max_depth.max(depth);
        max_digits = max_digits.max(digits);
    }
    (max_depth, max_digits)
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let nested = |levels: usize| format!("{}7{}", "[".repeat(levels), "]".repeat(levels));
    let long = |digits: usize| format!("[\"[{{\\\"\",{}]", "7".repeat(digits));
    let edge_cases =
        [nested(NESTING_MAX), nested(NESTING_MAX + 1), long(DIGITS_MAX), long(DIGITS_MAX + 1)];
    let seeds = string_literals(|text| serde_json::from_str::<&RawValue>(text).is_ok());
    edge_cases.map(String::into_bytes).into_iter().chain(seeds).collect()
}
