//! Parses an application's `.env` file. Unlike Docker's env files, it may have trailing comments, multi-line values,
//! and `${NAME}` references to earlier variables.
use super::values::EnvVars;

/// Maximum length of an expanded value in bytes. Otherwise a few lines could grow it exponentially.
const VALUE_BYTES_MAX: usize = 4096;

/// Parses the variables of the file. Lines that set none are skipped.
pub(super) fn read(text: &str) -> EnvVars {
    let mut variables = EnvVars::new();
    for line in text.lines().map(str::trim) {
        let line = line.strip_prefix("export ").unwrap_or(line);
        let Some((name, value)) = line.split_once('=') else { continue };
        let (name, value) = (name.trim(), value.trim());
        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            continue;
        }
        let unquote = |quote: char| Some(value.strip_prefix(quote)?.split_once(quote)?.0);
        let bare = || value.split('#').next().unwrap_or_default().trim_end();
        let value = match unquote('\'') {
            Some(literal) => literal.to_owned(),
            None => expand(unquote('"').unwrap_or_else(bare), &variables),
        };
        variables.insert(name.to_owned(), value);
    }
    variables
}

/// Expands the references to known variables in a value. Other references stay unchanged.
fn expand(mut value: &str, variables: &EnvVars) -> String {
    let mut expanded = String::new();
    while let Some((before, after)) = value.split_once("${") {
        let Some((name, rest)) = after.split_once('}') else { break };
        let Some(replacement) =
            variables.get(name).filter(|it| expanded.len() + it.len() <= VALUE_BYTES_MAX)
        else {
            break;
        };
        expanded.extend([before, replacement]);
        value = rest;
    }
    expanded + value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_match_what_the_application_reads() {
        let text =
            "# A=0\nA=1 # one\nB=\"${A} #${A}\" # two\nPEM=\"a\nb c\n\"\nexport C='${A}'\nD=${E}\n";
        let variables = read(text);
        assert_eq!(
            ["A", "B", "C", "D"].map(|name| &*variables[name]),
            ["1", "1 #1", "${A}", "${E}"]
        );
        let doubling = format!("A=a\n{}", "A=${A}${A}\n".repeat(64));
        assert!(read(&doubling)["A"].len() < 2 * VALUE_BYTES_MAX);
    }
}
