//! Splits PHP code into tokens, and drops its comments.
use serde_json::Value;

use orbweb_runtime::files::text::CURLY_QUOTES;

/// The operators of two characters that the parser knows.
const OPERATORS: [&str; 3] = ["=>", "??", "?:"];

#[derive(Clone, PartialEq, Debug)]
pub(super) enum Token {
    /// A string, a decimal integer, a boolean or null.
    Literal(Value),
    /// A name or a keyword.
    Word(String),
    /// A bracket or an operator.
    Symbol(String),
    /// A string that only PHP can evaluate, such as one with a variable.
    Template,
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
        _ if is_word_char(first) || first == '-' => {
            let end = text[length..].find(|c| !is_word_char(c));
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
    let (mut value, mut is_literal) = (String::new(), true);
    let mut chars = text.char_indices().skip(1);
    loop {
        match chars.next()? {
            (at, c) if c == quote => {
                let token = if is_literal { Token::Literal(value.into()) } else { Token::Template };
                return Some((token, at + 1));
            }
            (_, '\\') => match chars.next()?.1 {
                c if c == quote || c == '\\' => value.push(c),
                c if quote == '\'' => value.extend(['\\', c]),
                '$' => value.push('$'),
                _ => is_literal = false,
            },
            (_, '$') if quote == '"' => is_literal = false,
            (_, c) => value.push(c),
        }
    }
}
