//! Reads the `.env` file of an application. Unlike the files of Docker, it may have comments behind values, values of
//! several lines, and `${NAME}` for the value of an earlier variable.
use super::variables::ProcessVariables;

/// Longest value in bytes that is put together of others. A few lines could otherwise double it again and again.
const VALUE_BYTES_MAX: usize = 4096;

/// The variables of the file. Lines that set none are left out.
pub(super) fn read(text: &str) -> ProcessVariables {
    let mut all = ProcessVariables::new();
    for line in text.lines().map(str::trim) {
        let line = line.strip_prefix("export ").unwrap_or(line);
        let Some((name, value)) = line.split_once('=') else { continue };
        let (name, value) = (name.trim(), value.trim());
        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
            continue;
        }
        let within = |quote: char| Some(value.strip_prefix(quote)?.split_once(quote)?.0);
        let bare = || value.split('#').next().unwrap_or_default().trim_end();
        let value = match within('\'') {
            Some(literal) => literal.to_owned(),
            None => replaced(within('"').unwrap_or_else(bare), &all),
        };
        all.insert(name.to_owned(), value);
    }
    all
}

/// A value with those of the variables that it names. Other names stay as they are.
fn replaced(mut value: &str, all: &ProcessVariables) -> String {
    let mut whole = String::new();
    while let Some((before, behind)) = value.split_once("${") {
        let Some((name, rest)) = behind.split_once('}') else { break };
        let Some(named) = all.get(name).filter(|it| whole.len() + it.len() <= VALUE_BYTES_MAX)
        else {
            break;
        };
        whole.extend([before, named]);
        value = rest;
    }
    whole + value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_those_that_the_application_reads() {
        let text =
            "# A=0\nA=1 # one\nB=\"${A} #${A}\" # two\nPEM=\"a\nb c\n\"\nexport C='${A}'\nD=${E}\n";
        let all = read(text);
        assert_eq!(["A", "B", "C", "D"].map(|name| &*all[name]), ["1", "1 #1", "${A}", "${E}"]);
        let doubling = format!("A=a\n{}", "A=${A}${A}\n".repeat(64));
        assert!(read(&doubling)["A"].len() < 2 * VALUE_BYTES_MAX);
    }
}
