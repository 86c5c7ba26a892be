//! Parses env files, with comments, quotes, multi-line values and `${NAME}` references. Programs disagree on details
//! that change a secret, so the caller names the [`Dialect`].
use std::collections::BTreeMap;

use crate::values::EnvVars;
use orbweb_runtime::files::text::CURLY_QUOTES;

/// Maximum number of bytes that references add to a file. Otherwise a few lines could grow it exponentially.
const EXPANDED_BYTES_MAX: usize = 1 << 20;

/// How a program reads env files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Dialect {
    /// Laravel: `#` ends an unquoted value, and `\` escapes within double quotes.
    Laravel,
    /// Docker Compose and Centrifugo: the same, but `#` starts a comment only after a space.
    Compose,
    /// The `dotenv` package of Node.js: as Laravel, but a `\` before a quote stays in the value.
    Node,
}

/// The contents of an env file.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct EnvFile {
    pub(crate) variables: EnvVars,
    /// The error for each variable whose line is malformed. Most lines belong to other programs, and don't matter.
    malformed: BTreeMap<String, String>,
}

impl EnvFile {
    /// Parses a file. References are to `environment` or to earlier variables; other references stay unchanged.
    pub(crate) fn parse(text: &str, dialect: Dialect, environment: &EnvVars) -> Self {
        let mut parser =
            Parser { file: Self::default(), dialect, environment, budget: EXPANDED_BYTES_MAX };
        let (mut rest, mut number) = (text, 1);
        while !rest.is_empty() {
            let (entry, after) = rest.split_at(parser.parse_entry(rest, number));
            number += entry.matches('\n').count() + 1;
            rest = after.strip_prefix('\n').unwrap_or(after);
        }
        parser.file
    }

    /// The variables, unless the line of a relevant one is malformed.
    pub(crate) fn checked(self, is_relevant: impl Fn(&str) -> bool) -> Result<EnvVars, String> {
        match self.malformed.into_iter().find(|(name, _)| is_relevant(name)) {
            Some((_, error)) => Err(error),
            None => Ok(self.variables),
        }
    }

    /// The names of all variables, including malformed ones.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.variables.keys().chain(self.malformed.keys()).map(String::as_str)
    }
}

/// Whether a text begins like an env file. In TOML, which also has `=`, keys are in lowercase.
pub(crate) fn is_env_file(text: &str) -> bool {
    let mut lines = text.lines().map(str::trim);
    let first = lines.find(|line| !line.is_empty() && !line.starts_with('#')).unwrap_or_default();
    let (name, rest) = split_name(first);
    name.starts_with(|c: char| c.is_ascii_uppercase()) && rest.trim_start().starts_with('=')
}

/// Splits a line after the name of its variable.
fn split_name(line: &str) -> (&str, &str) {
    let line = line.trim_start();
    let exported = line.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t']));
    let line = exported.map_or(line, str::trim_start);
    let end = line.find(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    line.split_at(end.unwrap_or(line.len()))
}

struct Parser<'a> {
    file: EnvFile,
    dialect: Dialect,
    environment: &'a EnvVars,
    /// How many more bytes references may add.
    budget: usize,
}

impl Parser<'_> {
    /// Parses the entry at the start of `text`, and returns its length without the last newline.
    fn parse_entry(&mut self, text: &str, number: usize) -> usize {
        let line = first_line(text);
        let (name, rest) = split_name(line);
        if name.is_empty() {
            return line.len();
        }
        let parsed = match rest.trim_start().strip_prefix('=') {
            Some(value) => self.parse_value(&text[line.len() - value.len()..]),
            // The variable is inherited from the environment.
            None if rest.trim().is_empty() => return line.len(),
            None => Err("write it as NAME=value"),
        };
        match parsed {
            Ok((value, after)) => {
                self.file.variables.insert(name.to_owned(), value);
                text.len() - after.len()
            }
            Err(reason) => {
                let error = format!("line {number}, {name}: {reason}");
                self.file.malformed.insert(name.to_owned(), error);
                line.len()
            }
        }
    }

    /// Parses the text after `=`. Returns the value, and the text from the end of its last line.
    fn parse_value<'a>(&mut self, text: &'a str) -> Result<(String, &'a str), &'static str> {
        let line = first_line(text);
        let (trimmed, after_line) = (line.trim(), &text[line.len()..]);
        if trimmed.starts_with(CURLY_QUOTES) {
            return Err("typographic quotes would be part of the value: use straight quotes");
        }
        let Some(quote) = trimmed.chars().next().filter(|c| matches!(c, '"' | '\'')) else {
            return Ok((self.expand(self.without_comment(line).trim(), false), after_line));
        };
        // Docker passes quotes on, so its files also have values such as "[{"name": "chat"}]".
        let whole_line = || Some((trimmed[1..].strip_suffix(quote)?, after_line));
        let quoted = split_quoted(&text.trim_start()[1..], quote).or_else(whole_line);
        let (inner, after) = quoted.ok_or("the closing quote is missing, or text follows it")?;
        Ok((if quote == '"' { self.expand(inner, true) } else { inner.to_owned() }, after))
    }

    fn without_comment<'a>(&self, line: &'a str) -> &'a str {
        let starts_comment = |at: &usize| {
            self.dialect != Dialect::Compose || line[..*at].ends_with(char::is_whitespace)
        };
        let start = line.match_indices('#').map(|(at, _)| at).find(starts_comment);
        &line[..start.unwrap_or(line.len())]
    }

    /// Replaces references, and within double quotes also escape sequences.
    fn expand(&mut self, text: &str, is_quoted: bool) -> String {
        let (mut value, mut chars) = (String::new(), text.chars());
        while let Some(c) = chars.next() {
            let rest = chars.as_str();
            if c == '\\'
                && is_quoted
                && let Some(escaped) = rest.chars().next().and_then(|next| self.unescape(next))
            {
                value.push(escaped);
                chars.next();
            } else if c == '$'
                && let Some((replacement, after)) = self.resolve(rest)
            {
                value.push_str(&replacement);
                chars = after.chars();
            } else {
                value.push(c);
            }
        }
        value
    }

    fn unescape(&self, c: char) -> Option<char> {
        match c {
            'n' => Some('\n'),
            'r' => Some('\r'),
            _ if self.dialect == Dialect::Node => None,
            't' => Some('\t'),
            '"' | '\\' | '$' => Some(c),
            _ => None,
        }
    }

    /// Resolves the `{NAME}` at the start of a text. Returns its value and the text after it.
    fn resolve<'a>(&mut self, text: &'a str) -> Option<(String, &'a str)> {
        let text = text.strip_prefix('{')?;
        let (name, rest) = text.split_at(text.find(|c: char| !c.is_alphanumeric() && c != '_')?);
        let rest = rest.strip_prefix('}')?;
        let value = self.environment.get(name).or(self.file.variables.get(name))?;
        self.budget = self.budget.checked_sub(value.len())?;
        Some((value.clone(), rest))
    }
}

fn first_line(text: &str) -> &str {
    text.split('\n').next().unwrap_or_default()
}

/// Splits a text at its closing quote, which only a comment may follow. The second part starts at the end of that line.
fn split_quoted(text: &str, quote: char) -> Option<(&str, &str)> {
    let mut is_escaped = false;
    let (end, _) = text.char_indices().find(|(_, c)| {
        let is_closing = *c == quote && !is_escaped;
        is_escaped = quote == '"' && *c == '\\' && !is_escaped;
        is_closing
    })?;
    let rest = &text[end + 1..];
    let (trailer, after) = rest.split_at(first_line(rest).len());
    let trailer = trailer.trim();
    (trailer.is_empty() || trailer.starts_with('#')).then_some((&text[..end], after))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, dialect: Dialect) -> EnvFile {
        EnvFile::parse(text, dialect, &EnvVars::from([("OUTER".to_owned(), "o".to_owned())]))
    }

    #[test]
    fn all_dialects_agree_on_common_lines() {
        for (line, expected) in [
            ("B=2 # two", "2"),
            ("  export\tB = 2  ", "2"),
            ("B= # none", ""),
            ("B=\"${A} #${A}\" # two", "1 #1"),
            ("B='${A}\\'", "${A}\\"),
            ("B=${OUTER}${UNSET}", "o${UNSET}"),
            ("B=\"a\nA=2\n\"", "a\nA=2\n"),
            ("B=\"[{\"a\": 1}]\"", "[{\"a\": 1}]"),
            ("OTHER=\"unclosed\nB=\"2\"", "2"),
            ("B=1\nB=2", "2"),
        ] {
            for dialect in [Dialect::Laravel, Dialect::Compose, Dialect::Node] {
                let variables = parse(&format!("# A=0\nA=1\n{line}\nC=3"), dialect).variables;
                assert_eq!(
                    ["A", "B", "C"].map(|it| &*variables[it]),
                    ["1", expected, "3"],
                    "{line}"
                );
            }
        }
    }

    #[test]
    fn dialects_differ_in_comments_and_escapes() {
        for (dialect, expected) in [
            (Dialect::Laravel, ["a", r#"a"b\c"#]),
            (Dialect::Compose, ["a#b", r#"a"b\c"#]),
            (Dialect::Node, ["a", r#"a\"b\\c"#]),
        ] {
            let variables = parse("A=a#b\nB=\"a\\\"b\\\\c\"", dialect).variables;
            assert_eq!([&variables["A"], &variables["B"]], expected, "{dialect:?}");
        }
    }

    #[test]
    fn a_malformed_line_is_an_error_only_if_its_variable_is_relevant() {
        for (line, expected) in [
            ("B=\"hidden", "the closing quote is missing"),
            ("B='hid'den", "text follows it"),
            ("B=“hidden”", "straight quotes"),
            ("B: hidden", "NAME=value"),
        ] {
            let file = parse(&format!("A=\"1\n\"\n{line}\n"), Dialect::Laravel);
            assert!(file.clone().checked(|name| name == "A").is_ok());
            let error = file.checked(|name| name == "B").expect_err(line);
            assert!(error.starts_with("line 3, B: ") && error.contains(expected), "{error}");
            assert!(!error.contains("hid"), "{error}");
        }
    }

    #[test]
    fn references_cannot_exhaust_the_memory() {
        let doubling = format!("A=a\n{}", "A=${A}${A}\n".repeat(64));
        assert!(parse(&doubling, Dialect::Laravel).variables["A"].len() <= EXPANDED_BYTES_MAX);
    }
}
