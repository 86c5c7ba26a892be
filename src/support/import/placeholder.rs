//! Recognizes texts that stand for a value, such as `${TOKEN_SECRET}`. Taken literally, they would become secrets that
//! others can guess.
use serde_json::Value;

/// The start of the placeholder for a PHP expression.
const PHP_CODE: &str = "{{ PHP code in line ";
/// The start of the placeholder for a variable or a key that the import can't look up.
const UNKNOWN: &str = "{{ value of ";
/// The delimiters of a placeholder within any text.
const DELIMITERS: [(&str, &str); 3] = [("${", "}"), ("{{", "}}"), ("$(", ")")];
/// The delimiters around a name in uppercase that make a whole text a placeholder.
const NAME_DELIMITERS: [(&str, &str); 5] =
    [("__", "__"), ("<", ">"), ("env:", ""), ("%", "%"), ("", "_TO_REPLACE")];
/// The starts of references to a file.
const FILE_PREFIXES: [&str; 4] = ["file:", "/run/secrets/", "/var/run/secrets/", "/vault/secrets/"];
/// The starts of references to a secret store, and of encrypted values.
const STORE_PREFIXES: [&str; 12] = [
    "%env(",
    "ENC[",
    "arn:aws:",
    "bref-ssm:",
    "env:",
    "op://",
    "ref+",
    "secret://",
    "sm://",
    "ssm:",
    "vault:",
    "@Microsoft.KeyVault(",
];

/// Whether a secret looks like a placeholder, or like a reference to the place where the real secret is stored.
pub fn is_placeholder_secret(secret: &str) -> bool {
    let secret = secret.trim();
    let is_variable = secret.strip_prefix('$').is_some_and(is_name);
    let is_prompt = secret.starts_with('<') && secret.ends_with('>');
    let is_masked = secret.len() > 2 && secret.bytes().all(|byte| byte == b'*');
    let is_reference = FILE_PREFIXES.iter().chain(&STORE_PREFIXES).any(|it| secret.starts_with(it));
    find_in_text(secret).is_some() || is_variable || is_prompt || is_masked || is_reference
}

/// Finds a placeholder that a templating tool should have replaced.
pub(crate) fn find(value: &Value) -> Option<&str> {
    match value {
        Value::String(text) => find_in_text(text),
        Value::Array(list) => list.iter().find_map(find),
        _ => None,
    }
}

/// The placeholder for a value that PHP code computes.
pub(crate) fn for_php_code(line: usize) -> String {
    format!("{PHP_CODE}{line} }}}}")
}

/// The placeholder for a variable or a key that the old server may find, although the import doesn't.
pub(crate) fn for_unknown(name: &str) -> String {
    format!("{UNKNOWN}{name} }}}}")
}

/// Says why a placeholder from [`find`] has no value.
pub(crate) fn explain(placeholder: &str) -> String {
    let after = |start: &str| placeholder.strip_prefix(start)?.strip_suffix(" }}");
    if let Some(line) = after(PHP_CODE) {
        format!("the code in line {line} computes it, and the import runs no PHP")
    } else if let Some(name) = after(UNKNOWN) {
        format!("`{name}` isn't set here in a way that the import can read")
    } else {
        format!("{placeholder} was never replaced by its value")
    }
}

fn find_in_text(text: &str) -> Option<&str> {
    let inner = DELIMITERS.iter().find_map(|(open, close)| {
        let from = text.find(open)?;
        let to = text[from..].find(close)?;
        text.get(from..from + to + close.len())
    });
    let strip_delimiters = |(open, close)| text.strip_prefix(open)?.strip_suffix(close);
    let mut names = NAME_DELIMITERS.into_iter().filter_map(strip_delimiters);
    inner.or_else(|| names.any(is_name).then_some(text))
}

fn is_name(text: &str) -> bool {
    let is_name_char = |b: u8| b.is_ascii_uppercase() || b.is_ascii_digit() || b == b'_';
    !text.is_empty() && text.bytes().all(is_name_char)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn placeholders_are_found_and_other_texts_with_a_dollar_are_not() {
        assert_eq!(find(&json!("a ${KEY} b")), Some("${KEY}"));
        assert_eq!(find(&json!(["x", "{{ .Values.key }}"])), Some("{{ .Values.key }}"));
        for text in ["__API_KEY__", "<YOUR_SECRET>", "env:JWT_SECRET", "APP_KEY_TO_REPLACE"] {
            assert_eq!(find(&json!(text)), Some(text));
        }
        for text in ["pa$$word{}", "${", "$KEY", "____", "env:", "__proto__", "<a>", "file://"] {
            assert_eq!(find(&json!(text)), None, "{text}");
        }
    }

    #[test]
    fn references_are_not_taken_for_secrets() {
        for text in ["$KEY", "<your key>", "file:/a", "/run/secrets/a", "op://a/b", "********"] {
            assert!(is_placeholder_secret(text), "{text}");
        }
        for text in ["$2y$10$abc", "/br2odHrV0xJ9pQ+LMo=", "correct horse", "a:b", "<x7*"] {
            assert!(!is_placeholder_secret(text), "{text}");
        }
    }
}
