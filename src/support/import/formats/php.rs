//! Reads the array that a PHP configuration file returns, without running PHP. It evaluates literals, and the functions
//! that such files usually call. Any other expression becomes a placeholder, which is reported if its key matters.
//!
//! `script` reads the objects that a script creates, with the same expressions.
pub(crate) mod script;
mod tokens;

use std::collections::BTreeMap;

use serde_json::Value;

use self::tokens::{Token, tokenize};
use crate::keys::{OldKeys, OldSetting};
use crate::placeholder;
use crate::values::{is_disabled, parse_string};

/// Maximum nesting depth. Real files have fewer than ten levels.
const DEPTH_MAX: usize = 32;
/// Maximum number of bytes that function calls and variables add to a file. Otherwise many of them could repeat a long
/// value.
const LOOKED_UP_BYTES_MAX: usize = 1 << 20;
/// The tokens that end an expression.
const DELIMITERS: [&str; 5] = [",", "]", ")", "=>", ";"];

/// Looks up the first argument of a call. `None` means that it is known to be unset, so the call's default applies. An
/// unknown value is a placeholder.
pub(crate) type Lookup<'a> = &'a dyn Fn(Function, &str) -> Option<OldSetting>;

/// A function that reads a value from outside the file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Function {
    /// `env` or `getenv`.
    Env,
    Config,
}

/// Whether a file may return settings. The error says what is wrong and where.
pub(crate) fn has_return(text: &str) -> Result<bool, String> {
    Ok(tokenize(text)?.iter().any(|(token, _)| token.is("return")))
}

/// Parses a file into its keys. A value from `lookup` keeps its name. The error says what is wrong and where.
pub(crate) fn parse(text: &str, lookup: Lookup<'_>) -> Result<OldKeys, String> {
    let tokens = tokenize(text)?;
    let start = tokens.iter().position(|(token, _)| token.is("return"));
    let start = start.ok_or("it is PHP, but returns no array of settings")?;
    let mut parser = Parser::new(&tokens[start + 1..], lookup);
    let Expression::Array(entries) = parser.expression(0)? else {
        return Err("it is PHP, but returns no literal array of settings".to_owned());
    };
    if let Some((_, line)) = parser.tokens.iter().find(|(token, _)| token.is("return")) {
        return Err(format!(
            "line {line}: it has a second `return`, and the import runs no PHP: keep only the one that applies"
        ));
    }

    let mut keys = OldKeys::default();
    for (key, entry) in entries {
        entry.add_to(key, &mut keys);
    }
    Ok(keys)
}

#[derive(Clone)]
enum Expression {
    /// A value, and its name if it was looked up.
    Known(Value, Option<String>),
    Array(Vec<(String, Expression)>),
    /// An expression in this line that only PHP can evaluate.
    Unknown(usize),
}

impl Expression {
    fn add_to(self, key: String, keys: &mut OldKeys) {
        let name = self.name().unwrap_or(&key).to_owned();
        match self {
            Self::Array(entries) if !is_list_of_values(&entries) => {
                for (part, entry) in entries {
                    entry.add_to(format!("{key}.{part}"), keys);
                }
            }
            other => keys.set(OldSetting { name, key, value: other.into_value() }),
        }
    }

    fn name(&self) -> Option<&str> {
        match self {
            Self::Known(_, name) => name.as_deref(),
            _ => None,
        }
    }

    fn into_value(self) -> Value {
        match self {
            Self::Known(value, _) => value,
            Self::Array(entries) => entries.into_iter().map(|(_, it)| it.into_value()).collect(),
            Self::Unknown(line) => placeholder::for_php_code(line).into(),
        }
    }

    fn is_known(&self) -> bool {
        match self {
            Self::Known(..) => true,
            Self::Array(entries) => entries.iter().all(|(_, entry)| entry.is_known()),
            Self::Unknown(_) => false,
        }
    }

    /// An empty default keeps the name of the unset variable, so that a lost secret can be reported.
    fn into_default_of(self, name: Option<String>) -> Self {
        match self {
            Self::Known(value, None) if value.is_null() || value == "" => Self::Known(value, name),
            other => other,
        }
    }

    /// About the bytes that a copy needs.
    fn size(&self) -> usize {
        match self {
            Self::Known(value, _) => value.to_string().len(),
            Self::Array(entries) => {
                entries.iter().map(|(key, it)| key.len() + it.size()).sum::<usize>() + 2
            }
            Self::Unknown(_) => 1,
        }
    }

    fn depth(&self) -> usize {
        match self {
            Self::Array(entries) => 1 + entries.iter().map(|(_, it)| it.depth()).max().unwrap_or(0),
            _ => 0,
        }
    }

    /// The result of PHP's `json_encode`, unless that would escape characters outside ASCII.
    fn json(&self) -> Option<String> {
        let encode =
            |value: &Value| Some(value.to_string().replace('/', "\\/")).filter(|it| it.is_ascii());
        let entries = match self {
            Self::Known(value, _) => return encode(value),
            Self::Array(entries) => entries,
            Self::Unknown(_) => return None,
        };
        let is_list = entries.iter().enumerate().all(|(index, (key, _))| *key == index.to_string());
        let items = entries.iter().map(|(key, it)| match is_list {
            true => it.json(),
            false => Some(format!("{}:{}", encode(&key.as_str().into())?, it.json()?)),
        });
        let items = items.collect::<Option<Vec<_>>>()?.join(",");
        Some(if is_list { format!("[{items}]") } else { format!("{{{items}}}") })
    }

    fn text(&self) -> Option<String> {
        match self {
            Self::Known(value, _) => parse_string(value),
            _ => None,
        }
    }
}

fn is_list_of_values(entries: &[(String, Expression)]) -> bool {
    let mut entries = entries.iter().enumerate();
    entries
        .all(|(index, (key, it))| *key == index.to_string() && !matches!(it, Expression::Array(_)))
}

struct Parser<'a> {
    /// The remaining tokens, each with its line.
    tokens: &'a [(Token, usize)],
    lookup: Lookup<'a>,
    /// How many more bytes lookups may add.
    budget: usize,
    /// The variables and constants of a script.
    names: BTreeMap<String, Expression>,
}

impl<'a> Parser<'a> {
    fn new(tokens: &'a [(Token, usize)], lookup: Lookup<'a>) -> Self {
        Self { tokens, lookup, budget: LOOKED_UP_BYTES_MAX, names: BTreeMap::new() }
    }

    /// Parses up to the next delimiter.
    fn expression(&mut self, depth: usize) -> Result<Expression, String> {
        let line = self.line();
        if depth > DEPTH_MAX {
            return Err(format!("line {line}: it has more than {DEPTH_MAX} levels"));
        }
        let mut parts = vec![self.operand(depth)?];
        while self.accept(".") {
            parts.push(self.operand(depth)?);
        }
        let first = if parts.len() == 1 { parts.remove(0) } else { concatenate(&parts, line) };
        let is_fallback_needed: fn(&Value) -> bool = match () {
            () if self.is_at_delimiter() => return Ok(first),
            () if self.accept("??") => Value::is_null,
            () if self.accept("?:") => is_disabled,
            () => return self.skip_expression().map(|()| Expression::Unknown(line)),
        };
        let fallback = self.expression(depth + 1)?;
        Ok(match first {
            Expression::Known(value, name) if is_fallback_needed(&value) => {
                fallback.into_default_of(name)
            }
            first => first,
        })
    }

    fn operand(&mut self, depth: usize) -> Result<Expression, String> {
        // A cast changes nothing, because settings may be written as strings anyway.
        while let [(open, _), (kind, _), (close, _), rest @ ..] = self.tokens
            && open.is("(")
            && ["int", "bool", "string"].iter().any(|it| kind.is(it))
            && close.is(")")
        {
            self.tokens = rest;
        }
        let line = self.line();
        if self.is_at_delimiter() {
            return Err(format!("line {line}: a value is missing"));
        }
        Ok(match self.next()? {
            Token::Literal(value) => Expression::Known(value.clone(), None),
            token if token.is("[") => Expression::Array(self.entries("]", depth)?),
            token if token.is("(") => self.call("", line, depth)?,
            token if ["function", "fn", "static"].iter().any(|it| token.is(it)) => {
                self.closure(line)?
            }
            Token::Word(function) if self.accept("(") => self.call(function, line, depth)?,
            Token::Word(class) if self.accept("::") => match self.accept("class") {
                true => Expression::Known(class.as_str().into(), None),
                false => Expression::Unknown(line),
            },
            Token::Word(name) => self.indexed(name, line, depth)?,
            Token::Template(parts) => {
                let parts = parts.iter().map(|part| match part {
                    Token::Literal(text) => Expression::Known(text.clone(), None),
                    Token::Word(name) => self.value_of(name, line, depth),
                    _ => Expression::Unknown(line),
                });
                concatenate(&parts.collect::<Vec<_>>(), line)
            }
            _ => Expression::Unknown(line),
        })
    }

    /// Skips a closure. One with an empty body does nothing, and counts as null.
    fn closure(&mut self, line: usize) -> Result<Expression, String> {
        let before = self.tokens;
        self.skip_expression()?;
        while self.accept("=>") {
            self.skip_expression()?;
        }
        let tokens = &before[..before.len() - self.tokens.len()];
        Ok(match tokens.iter().position(|(token, _)| token.is("{")) {
            Some(open) if open + 2 == tokens.len() => Expression::Known(Value::Null, None),
            _ => Expression::Unknown(line),
        })
    }

    /// Evaluates a variable or a constant, with the indexes that follow it.
    fn indexed(&mut self, name: &str, line: usize, depth: usize) -> Result<Expression, String> {
        let mut value = self.value_of(name, line, depth);
        while self.accept("[") {
            let index = self.entries("]", depth)?.pop().and_then(|(_, index)| index.text());
            let entry = match value {
                Expression::Array(entries) => {
                    entries.into_iter().rfind(|(key, _)| Some(key) == index.as_ref())
                }
                _ => None,
            };
            value = entry.map_or(Expression::Unknown(line), |(_, entry)| entry);
        }
        Ok(value)
    }

    fn value_of(&mut self, name: &str, line: usize, depth: usize) -> Expression {
        let Some(value) = self.names.get(name).filter(|_| self.budget > 0) else {
            return Expression::Unknown(line);
        };
        self.budget = self.budget.saturating_sub(value.size());
        match self.budget > 0 && depth + value.depth() <= DEPTH_MAX {
            true => value.clone(),
            false => Expression::Unknown(line),
        }
    }

    /// Parses the arguments of a call, and evaluates it.
    fn call(&mut self, function: &str, line: usize, depth: usize) -> Result<Expression, String> {
        let arguments = self.entries(")", depth)?;
        let function = function.trim_start_matches('\\').to_ascii_lowercase();
        if function == "array" {
            return Ok(Expression::Array(arguments));
        }
        let mut arguments = arguments.into_iter().map(|(_, argument)| argument);
        let (first, second) = (arguments.next(), arguments.next());
        let evaluated = match &*function {
            "" => first,
            "env" | "getenv" => {
                first.and_then(|name| self.look_up(Function::Env, &name.text()?, second))
            }
            "config" => {
                first.and_then(|name| self.look_up(Function::Config, &name.text()?, second))
            }
            "explode" => first.zip(second).and_then(|(separator, text)| explode(&separator, &text)),
            "json_encode" if second.is_none() => {
                let json =
                    first.and_then(|value| value.json()).filter(|it| it.len() <= self.budget);
                json.map(|json| Expression::Known(json.into(), None))
            }
            _ => None,
        };
        Ok(evaluated.unwrap_or(Expression::Unknown(line)))
    }

    fn look_up(
        &mut self,
        function: Function,
        name: &str,
        default: Option<Expression>,
    ) -> Option<Expression> {
        let Some(OldSetting { name, value, .. }) = (self.lookup)(function, name) else {
            let default = default.unwrap_or(Expression::Known(Value::Null, None));
            return Some(default.into_default_of(Some(name.to_owned())));
        };
        self.budget = self.budget.checked_sub(value.to_string().len())?;
        Some(Expression::Known(value, Some(name)))
    }

    /// Parses entries up to the closing bracket. An entry without a key gets its index.
    fn entries(&mut self, close: &str, depth: usize) -> Result<Vec<(String, Expression)>, String> {
        let mut entries = Vec::new();
        while !self.accept(close) {
            let line = self.line();
            let first = self.expression(depth + 1)?;
            entries.push(match self.accept("=>") {
                true => {
                    let key = first.text().unwrap_or_else(|| placeholder::for_php_code(line));
                    (key, self.expression(depth + 1)?)
                }
                false => (entries.len().to_string(), first),
            });
            if !self.accept(",") && !self.is_at(close) {
                return Err(format!("line {}: expected a comma or `{close}`", self.line()));
            }
        }
        Ok(entries)
    }

    fn skip_expression(&mut self) -> Result<(), String> {
        let mut depth = 0_usize;
        while depth > 0 || !self.is_at_delimiter() {
            match self.next()? {
                token if ["(", "[", "{"].iter().any(|it| token.is(it)) => depth += 1,
                token if [")", "]", "}"].iter().any(|it| token.is(it)) => {
                    depth = depth.saturating_sub(1);
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn next(&mut self) -> Result<&'a Token, String> {
        let ((token, _), rest) = self.tokens.split_first().ok_or("it ends within an expression")?;
        self.tokens = rest;
        Ok(token)
    }

    fn accept(&mut self, word: &str) -> bool {
        self.is_at(word) && self.next().is_ok()
    }

    fn is_at(&self, word: &str) -> bool {
        self.tokens.first().is_some_and(|(token, _)| token.is(word))
    }

    fn is_at_delimiter(&self) -> bool {
        DELIMITERS.iter().any(|it| self.is_at(it))
    }

    fn line(&self) -> usize {
        self.tokens.first().map_or(0, |(_, line)| *line)
    }
}

fn concatenate(parts: &[Expression], line: usize) -> Expression {
    let text: Option<String> = parts.iter().map(Expression::text).collect();
    text.map_or(Expression::Unknown(line), |text| Expression::Known(text.into(), None))
}

fn explode(separator: &Expression, text: &Expression) -> Option<Expression> {
    let separator = separator.text().filter(|separator| !separator.is_empty())?;
    let parts = text.text()?.split(&separator).map(Value::from).collect();
    Some(Expression::Known(parts, text.name().map(str::to_owned)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn evaluate(expression: &str) -> Result<(String, Value), String> {
        let lookup = |_, name: &str| (name == "SET").then(|| OldSetting::new(name, "a,b".into()));
        let text = format!("<?php\nuse A\\B; // return 1\nreturn ['k' => {expression}, 'l' => 1];");
        let keys = parse(&text, &lookup)?;
        assert!(keys.get("l").is_some(), "{expression}");
        let setting = keys.iter().next().expect("a key");
        Ok((setting.name.clone(), setting.value.clone()))
    }

    #[test]
    fn literals_and_usual_calls_are_evaluated() {
        for (expression, name, value) in [
            (r"'a\'b\\c\d' /* , */", "k", json!(r"a'b\c\d")),
            (r#""a\"\$b" # ,"#, "k", json!("a\"$b")),
            ("10_000", "k", json!(10_000)),
            ("-1", "k", json!(-1)),
            ("0.5", "k", json!(0.5)),
            (r#"'a:' . 80 . "\r\n""#, "k", json!("a:80\r\n")),
            ("A\\B::class", "k", json!("A\\B")),
            ("function ($a) {}", "k", json!(null)),
            ("json_encode(['b' => '/', 'a' => [1]])", "k", json!(r#"{"b":"\/","a":[1]}"#)),
            ("TRUE", "k", json!(true)),
            ("['a', 'b',]", "k", json!(["a", "b"])),
            ("array('x' => [['y' => 1]])", "k.x.0.y", json!(1)),
            ("env('SET', 1)", "SET", json!("a,b")),
            ("(int) env('UNSET', 8080)", "k", json!(8080)),
            ("getenv('UNSET') ?: 'x'", "k", json!("x")),
            ("env('UNSET')", "UNSET", json!(null)),
            ("explode(',', env('SET'))", "SET", json!(["a", "b"])),
        ] {
            let found = evaluate(&format!("{expression}\n"));
            assert_eq!(found, Ok((name.to_owned(), value)), "{expression}");
        }
    }

    #[test]
    fn other_expressions_become_placeholders() {
        for expression in [
            "'a' . env('UNSET')",
            "json_encode(['é'])",
            "<<<END\nit's\n  END",
            "fn ($a) => [$a => 1]",
            "static function () use ($a) { f(); }",
            "\"a$b\"",
            "\"\\x41\"",
            "010",
            "$secret",
            "A::B",
            "trim(file_get_contents('/a'))",
            "env('SET') === 'a' ? [1, 2] : f(3, 4)",
        ] {
            let value = evaluate(expression).expect(expression).1;
            assert_eq!(value, placeholder::for_php_code(3), "{expression}");
        }
    }

    #[test]
    fn syntax_errors_name_their_line() {
        for (expression, expected) in [
            ("[1, 2)", "line 3: expected a comma or `]`"),
            ("/* 1", "line 3: the comment isn't closed"),
            ("‘a’", "line 3: typographic quotes"),
            ("1]; return [1", "line 3: it has a second `return`"),
            ("", "line 3: a value is missing"),
            (&"[".repeat(100), "line 3: it has more than 32 levels"),
        ] {
            let error = evaluate(expression).expect_err(expression);
            assert!(error.starts_with(expected), "{error}");
        }
    }
}
