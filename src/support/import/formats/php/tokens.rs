//! Splits PHP code into tokens, and drops its comments.
use serde_json::Value;

use orbweb_runtime::files::text::CURLY_QUOTES;

/// The operators of two characters that the parser knows.
const OPERATORS: [&str; 6] = ["=>", "??", "?:", "->", "::", "=="];

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Token {
    /// A string, a decimal number, a boolean or null.
    Literal(Value),
    /// A name or a keyword.
    Word(String),
    /// A bracket or an operator.
    Symbol(String),
    /// A string with variables, as literals and words.
    Template(Vec<Token>),
    /// A string that only PHP can evaluate.
    Opaque,
}

impl Token {
    /// Whether this is the given word or symbol.
    pub(super) fn is(&self, text: &str) -> bool {
        matches!(self, Self::Word(own) | Self::Symbol(own) if own.eq_ignore_ascii_case(text))
    }
}

/// Returns each token with its line.
pub(super) fn tokenize(text: &str) -> Result<Vec<(Token, usize)>, String> {
    let (mut tokens, mut rest, mut line) = (Vec::new(), text, 1);
    while let Some(first) = rest.chars().next() {
        let (token, length) =
            next_token(first, rest).map_err(|reason| format!("line {line}: {reason}"))?;
        tokens.extend(token.map(|token| (token, line)));
        line += rest[..length].matches('\n').count();
        rest = &rest[length..];
    }
    Ok(tokens)
}

/// The token that a text starts with, if it starts with neither a space nor a comment, and the length to skip.
fn next_token(first: char, text: &str) -> Result<(Option<Token>, usize), &'static str> {
    let is_word_char = |c: char| c.is_alphanumeric() || matches!(c, '_' | '\\' | '$');
    let length = first.len_utf8();
    Ok(match first {
        _ if first.is_whitespace() => (None, length),
        _ if first == '#' || text.starts_with("//") => {
            (None, text.find('\n').unwrap_or(text.len()))
        }
        _ if text.starts_with("/*") => {
            (None, text[2..].find("*/").ok_or("the comment isn't closed")? + 4)
        }
        _ if CURLY_QUOTES.contains(&first) => {
            return Err("typographic quotes don't start a string: use straight quotes");
        }
        '\'' | '"' => {
            let (token, length) = string(first, text).ok_or("the closing quote is missing")?;
            (Some(token), length)
        }
        _ if text.starts_with("<<<") => {
            (Some(Token::Opaque), heredoc_length(text).ok_or("the heredoc isn't closed")?)
        }
        _ if is_word_char(first) || first == '-' && !text.starts_with("->") => {
            let is_number = first.is_ascii_digit() || first == '-';
            let end = text[length..].find(|c| !(is_word_char(c) || is_number && c == '.'));
            let end = end.map_or(text.len(), |end| length + end);
            (Some(word(&text[..end])), end)
        }
        _ => {
            let operator = OPERATORS.into_iter().find(|it| text.starts_with(it));
            let symbol = operator.unwrap_or(&text[..length]);
            (Some(Token::Symbol(symbol.to_owned())), symbol.len())
        }
    })
}

fn word(text: &str) -> Token {
    // JSON has the same keywords, and no leading zeros, which make a number octal in PHP.
    match serde_json::from_str(&text.replace('_', "").to_ascii_lowercase()) {
        Ok(value) => Token::Literal(value),
        Err(_) => Token::Word(text.to_owned()),
    }
}

/// Parses the string that a text starts with. Returns it with its length in the text.
fn string(quote: char, text: &str) -> Option<(Token, usize)> {
    let (mut parts, mut value, mut is_known) = (Vec::new(), String::new(), true);
    let mut rest = &text[1..];
    loop {
        if let Some((name, after)) = variable(rest).filter(|_| quote == '"') {
            parts.push(Token::Literal(std::mem::take(&mut value).into()));
            parts.push(Token::Word(name.to_owned()));
            rest = after;
            continue;
        }
        let mut chars = rest.chars();
        match chars.next()? {
            c if c == quote => break,
            '\\' => match chars.next()? {
                c if c == quote || c == '\\' => value.push(c),
                c if quote == '\'' => value.extend(['\\', c]),
                '$' => value.push('$'),
                'n' => value.push('\n'),
                'r' => value.push('\r'),
                't' => value.push('\t'),
                _ => is_known = false,
            },
            '$' if quote == '"' => is_known = false,
            c => value.push(c),
        }
        rest = chars.as_str();
    }
    let last = Token::Literal(value.into());
    let token = match () {
        () if !is_known => Token::Opaque,
        () if parts.is_empty() => last,
        () => Token::Template(parts.into_iter().chain([last]).collect()),
    };
    Some((token, text.len() - rest.len() + 1))
}

/// Splits off `$name` or `{$name}`, unless an index or a property follows the name.
fn variable(text: &str) -> Option<(&str, &str)> {
    let inner = text.strip_prefix('{').unwrap_or(text);
    let length = inner.strip_prefix('$')?.find(|c: char| !c.is_alphanumeric() && c != '_')?;
    let (name, rest) = inner.split_at(length + 1);
    let rest = match text.starts_with('{') {
        true => rest.strip_prefix('}')?,
        false if rest.starts_with('[') || rest.starts_with("->") => return None,
        false => rest,
    };
    (length > 0).then_some((name, rest))
}

/// The length of a text from `<<<LABEL` to the line that begins with the label.
fn heredoc_length(text: &str) -> Option<usize> {
    let mut lines = text.split_inclusive('\n');
    let first = lines.next()?;
    let (label, mut length) = (first[3..].trim().trim_matches(['\'', '"']), first.len());
    for line in lines {
        if let Some(rest) = line.trim_start().strip_prefix(label) {
            return Some(length + line.len() - rest.len());
        }
        length += line.len();
    }
    None
}
