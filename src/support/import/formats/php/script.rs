//! Reads the objects that a PHP script creates, and the properties that it assigns to them. It follows variables and
//! constants, but no conditions: a value that depends on one becomes a placeholder. So does a value that skipped code
//! may change.
use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::tokens::{Token, tokenize};
use super::{DELIMITERS, Expression, Lookup, Parser};
use crate::keys::OldKeys;

/// The keywords of blocks that may run once, often or never.
const CONDITIONS: [&str; 9] =
    ["if", "else", "elseif", "switch", "for", "foreach", "while", "do", "catch"];
/// The words that may assign any variable.
const INCLUDES: [&str; 7] =
    ["require", "require_once", "include", "include_once", "eval", "extract", "$GLOBALS"];
/// The tokens before an assignment that is a statement of its own, unlike that in `defined('A') or define('A', 1)`.
const STATEMENT_STARTS: [&str; 5] = ["php", ";", "{", "}", "::"];
/// Maximum number of objects in one script.
const OBJECTS_MAX: usize = 256;

/// The objects to read.
pub(crate) struct Class {
    /// The suffix of the class name.
    pub(crate) suffix: &'static str,
    /// The keys for the arguments of the constructor.
    pub(crate) parameters: &'static [&'static str],
}

/// An object that a script creates.
pub(crate) struct Object {
    /// The name of its class, as written.
    pub(crate) class: String,
    /// The variable that holds it, or else its class.
    pub(crate) name: String,
    pub(crate) line: usize,
    /// Whether the script creates it under a condition or in a loop.
    pub(crate) is_conditional: bool,
    /// The first line in which skipped code may change its properties.
    pub(crate) exposed_in_line: Option<usize>,
    /// Its arguments and properties.
    pub(crate) keys: OldKeys,
}

/// Whether a script creates an object of this class. It may still have syntax errors.
pub(crate) fn creates(text: &str, class: &Class) -> Result<bool, String> {
    Ok(tokenize(text)?.windows(2).any(|pair| class_name(pair, class).is_some()))
}

/// Returns the objects of a class. `dir` is the script's directory. The error says what is wrong and where.
pub(crate) fn objects(
    text: &str,
    dir: &Path,
    class: &Class,
    lookup: Lookup<'_>,
) -> Result<Vec<Object>, String> {
    let tokens = tokenize(text)?;
    let mut script = Script {
        parser: Parser::new(&tokens, lookup),
        tokens: &tokens,
        class,
        objects: Vec::new(),
        holders: BTreeMap::new(),
        blocks: Vec::new(),
        functions: Vec::new(),
        condition: None,
        parentheses: 0,
    };
    if let Some(dir) = dir.to_str() {
        script.parser.names.insert("__DIR__".to_owned(), Expression::Known(dir.into(), None));
    }
    while !script.parser.tokens.is_empty() {
        script.step()?;
    }
    Ok(script.objects.into_iter().map(Instance::into_object).collect())
}

/// The name after `new` at the start of the tokens, if it is one of the class.
fn class_name<'a>(tokens: &'a [(Token, usize)], class: &Class) -> Option<&'a str> {
    let [(new, _), (Token::Word(name), _), ..] = tokens else { return None };
    let has_suffix = name.to_ascii_lowercase().ends_with(&class.suffix.to_ascii_lowercase());
    (new.is("new") && has_suffix).then_some(name)
}

/// Whether the tokens start with one of [`INCLUDES`]. An autoloader doesn't count, because it assigns no variables.
fn is_include(tokens: &[(Token, usize)]) -> bool {
    let is_keyword = |token: &Token| INCLUDES.iter().any(|it| token.is(it));
    let is_autoloader = |token: &Token| {
        let Token::Literal(Value::String(path)) = token else { return false };
        path.ends_with("vendor/autoload.php") || path.ends_with("/Autoloader.php")
    };
    let mut tokens = tokens.iter().map(|(token, _)| token);
    tokens.next().is_some_and(is_keyword)
        && !tokens.take_while(|it| !it.is(";") && !is_keyword(it)).any(is_autoloader)
}

/// Appends each `->PROPERTY` at the start of the tokens to a variable. Also returns the remaining tokens.
fn property_path<'a>(
    variable: &str,
    mut tokens: &'a [(Token, usize)],
) -> (String, &'a [(Token, usize)]) {
    let mut path = variable.to_owned();
    while let [(arrow, _), (Token::Word(property), _), rest @ ..] = tokens
        && arrow.is("->")
        && !property.starts_with('$')
    {
        path.extend(["->", property]);
        tokens = rest;
    }
    (path, tokens)
}

/// Identifies the innermost condition around a statement, by the position of its keyword.
type Condition = Option<usize>;

struct Instance {
    object: Object,
    condition: Condition,
    properties: BTreeMap<String, Expression>,
}

impl Instance {
    fn into_object(mut self) -> Object {
        for (key, value) in self.properties {
            value.add_to(key, &mut self.object.keys);
        }
        self.object
    }
}

struct Script<'a> {
    parser: Parser<'a>,
    /// All tokens, including the consumed ones.
    tokens: &'a [(Token, usize)],
    class: &'a Class,
    objects: Vec<Instance>,
    /// The index of the object in each variable.
    holders: BTreeMap<String, usize>,
    /// The condition of each open block.
    blocks: Vec<Condition>,
    /// The number of blocks around each open function.
    functions: Vec<usize>,
    /// The condition of the current statement.
    condition: Condition,
    /// The number of open parentheses outside expressions. The semicolons within them end no statement.
    parentheses: usize,
}

impl Script<'_> {
    /// Consumes an assignment, a definition, or else one token.
    fn step(&mut self) -> Result<(), String> {
        if self.create(None)? {
            return Ok(());
        }
        let (line, position) = (self.parser.line(), self.position());
        if is_include(self.parser.tokens) {
            self.forget_all(line);
        }

        match self.parser.next()? {
            Token::Word(variable) if variable.starts_with('$') => {
                self.assign(variable, position)?
            }
            token if token.is("define") && self.parser.accept("(") => {
                let mut arguments = self.parser.entries(")", 0)?.into_iter().map(|(_, it)| it);
                if let Some((name, value)) =
                    arguments.next().and_then(|it| it.text()).zip(arguments.next())
                    // PHP keeps the first definition.
                    && !self.parser.names.contains_key(&name)
                {
                    let value = if self.starts_statement(position) {
                        value
                    } else {
                        Expression::Unknown(line)
                    };
                    self.set_name(name, value, line);
                }
            }
            token if token.is("const") => {
                if let Token::Word(name) = self.parser.next()?
                    && self.parser.accept("=")
                {
                    let value = self.parser.expression(0)?;
                    self.set_name(name.clone(), value, line);
                }
            }
            // A closure may never be called.
            token if token.is("function") && self.parser.is_at("(") => {
                self.condition = Some(position)
            }
            token if token.is("function") => {
                self.functions.push(self.blocks.len());
                self.forget_variables();
            }
            token if CONDITIONS.iter().any(|it| token.is(it)) => self.condition = Some(position),
            token if token.is("(") => self.parentheses += 1,
            token if token.is(")") => self.parentheses = self.parentheses.saturating_sub(1),
            token if token.is("{") => self.blocks.push(self.condition),
            // The syntax `if (…): … endif;`
            token
                if token.is(":")
                    && self.condition != self.block_condition()
                    && self.parentheses == 0 =>
            {
                self.blocks.push(self.condition);
            }
            token if token.is("}") || token.is("endif") || token.is("endforeach") => {
                self.blocks.pop();
                if self.functions.pop_if(|depth| *depth == self.blocks.len()).is_some() {
                    self.forget_variables();
                }
                self.condition = self.block_condition();
            }
            token if token.is(";") && self.parentheses == 0 => {
                self.condition = self.block_condition()
            }
            _ => {}
        }
        Ok(())
    }

    /// The index of the next token.
    fn position(&self) -> usize {
        self.tokens.len() - self.parser.tokens.len()
    }

    fn follows(&self, position: usize, word: &str) -> bool {
        self.tokens[..position].last().is_some_and(|(token, _)| token.is(word))
    }

    fn starts_statement(&self, position: usize) -> bool {
        STATEMENT_STARTS.iter().any(|it| self.follows(position, it))
    }

    fn block_condition(&self) -> Condition {
        self.blocks.last().copied().flatten()
    }

    /// Handles what follows a variable: `= VALUE`, or `->PROPERTY = VALUE`.
    fn assign(&mut self, variable: &str, position: usize) -> Result<(), String> {
        let line = self.tokens[position].1;
        let (target, rest) = property_path(variable, self.parser.tokens);
        self.parser.tokens = rest;

        let value = match self.parser.accept("=") {
            true if self.create(Some(&target))? => return Ok(()),
            true => self.assigned_value()?,
            false if self.is_changed_otherwise() => Expression::Unknown(line),
            false => {
                self.skip_token(position);
                return Ok(());
            }
        };
        let value = if self.starts_statement(position) { value } else { Expression::Unknown(line) };
        if variable.starts_with("$$") {
            self.forget_all(line);
        }

        let property = target.rsplit_once("->");
        match property.and_then(|(holder, property)| Some((*self.holders.get(holder)?, property))) {
            Some((index, property)) => {
                let instance = &mut self.objects[index];
                let is_certain = self.condition.is_none() || self.condition == instance.condition;
                let value = if is_certain { value } else { Expression::Unknown(line) };
                instance.properties.insert(property.to_owned(), value);
            }
            None => {
                self.holders.remove(&target);
                self.set_name(target, value, line);
            }
        }
        Ok(())
    }

    fn assigned_value(&mut self) -> Result<Expression, String> {
        let start = self.position();
        let value = self.parser.expression(0)?;
        if value.is_known() {
            return Ok(value);
        }

        for position in start..self.position() {
            if class_name(&self.tokens[position..], self.class).is_some() {
                let (line, class) = (self.tokens[position].1, self.class.suffix);
                return Err(format!(
                    "line {line}: it creates a {class} within an expression: assign it directly to one variable"
                ));
            }
            self.skip_token(position);
        }
        Ok(value)
    }

    /// Forgets what a token that isn't evaluated may change: a function can take a variable by reference, and set the
    /// properties of an object.
    fn skip_token(&mut self, position: usize) {
        let tokens = &self.tokens[position..];
        let [(Token::Word(word), line), rest @ ..] = tokens else { return };
        if is_include(tokens) {
            return self.forget_all(*line);
        }
        if !word.starts_with('$') || self.follows(position, ".") || self.follows(position, "->") {
            return;
        }

        let (target, rest) = property_path(word, rest);
        let precedes = |word: &str| rest.first().is_some_and(|(token, _)| token.is(word));
        if precedes("=") || DELIMITERS.into_iter().any(precedes) {
            self.parser.names.remove(&target);
        }

        let holder = match target.rsplit_once("->") {
            Some((holder, _)) if precedes("=") || precedes("(") => holder,
            _ => &target,
        };
        if let Some(index) = self.holders.get(holder) {
            self.objects[*index].object.exposed_in_line.get_or_insert(*line);
        }
    }

    fn forget_all(&mut self, line: usize) {
        self.forget_variables();
        for instance in &mut self.objects {
            instance.object.exposed_in_line.get_or_insert(line);
        }
    }

    fn forget_variables(&mut self) {
        self.parser.names.retain(|name, _| !name.starts_with('$'));
    }

    /// Whether the next tokens may change the variable before them, as `.=`, `++` and an index can.
    fn is_changed_otherwise(&self) -> bool {
        match self.parser.tokens {
            [(Token::Symbol(first), _), (second, _), ..] if first != "==" && first != "!" => {
                first == "["
                    || second.is("=") && !"<>),;".contains(first)
                    || first == "+" && second.is("+")
            }
            [(first, _), (second, _), ..] => first.is("-") && (second.is("=") || second.is("-")),
            _ => false,
        }
    }

    fn set_name(&mut self, name: String, value: Expression, line: usize) {
        let value = if self.condition.is_none() { value } else { Expression::Unknown(line) };
        self.parser.names.insert(name, value);
    }

    /// Consumes `new CLASS(…)`. Returns `false` if the next tokens are something else.
    fn create(&mut self, holder: Option<&str>) -> Result<bool, String> {
        let Some(class) = class_name(self.parser.tokens, self.class) else { return Ok(false) };
        let line = self.parser.line();
        if self.objects.len() == OBJECTS_MAX {
            return Err(format!("line {line}: it creates more than {OBJECTS_MAX} objects"));
        }
        let is_passed_on = holder.is_none() && !self.starts_statement(self.position());

        self.parser.tokens = &self.parser.tokens[2..];
        let arguments =
            if self.parser.accept("(") { self.parser.entries(")", 0)? } else { Vec::new() };
        let keys = self.class.parameters.iter().map(|key| (*key).to_owned());
        let properties = keys.zip(arguments.into_iter().map(|(_, value)| value)).collect();
        self.holders.extend(holder.map(|holder| (holder.to_owned(), self.objects.len())));
        let object = Object {
            class: class.to_owned(),
            name: holder.unwrap_or(class).to_owned(),
            line,
            is_conditional: self.condition.is_some(),
            exposed_in_line: is_passed_on.then_some(line),
            keys: OldKeys::default(),
        };
        self.objects.push(Instance { object, condition: self.condition, properties });
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::placeholder::for_php_code;

    const CLASS: Class = Class { suffix: "Gateway", parameters: &["first"] };

    /// The property `p` of the last object.
    fn property(code: &str) -> Value {
        let text = format!("<?php {code}");
        let objects = objects(&text, Path::new("/app"), &CLASS, &|_, _| None).expect(code);
        objects.last().expect(code).keys.get("p").expect(code).value.clone()
    }

    #[test]
    fn variables_and_constants_are_followed() {
        for (code, expected) in [
            ("$g = new Gateway; $g->p = 1; $g->p = 2; // $g->p = 3;", json!(2)),
            (r#"$n = 80; $g = new \A\Gateway('a'); $g->p = "a:$n/{$n}";"#, json!("a:80/80")),
            ("define('A', 'a'); const B = 'b'; $g = new Gateway(); $g->p = A . B;", json!("ab")),
            ("$c = ['a' => ['b' => 1]]; $g = new Gateway(); $g->p = $c['a']['b'];", json!(1)),
            ("$g = new Gateway(); $g->p = __DIR__ . '/a.pem';", json!("/app/a.pem")),
            ("class A { function f() { $this->g = new Gateway(); $this->g->p = 1; } }", json!(1)),
            ("$a = 1; require 'vendor/autoload.php'; $g = new Gateway(); $g->p = $a;", json!(1)),
            (
                "require 'a.php'; $a = 1; $r = f('a' . $a); $g = new Gateway(); $g->p = $a;",
                json!(1),
            ),
            ("define('A', 1); define('A', 2); $g = new Gateway(); $g->p = A;", json!(1)),
            ("if (f()) { $g = new Gateway(); $g->p = 1; }", json!(1)),
            ("$g = new Gateway(); if ($a == 1) { f(); } $g->p = 1; if ($g->p == 2) g();", json!(1)),
            ("$g = new Gateway(); $g->p = 1; $g = new Worker(); $g->p = 2;", json!(1)),
        ] {
            assert_eq!(property(code), expected, "{code}");
        }
    }

    #[test]
    fn a_value_that_is_not_certain_is_a_placeholder() {
        for code in [
            "$g = new Gateway(); $g->p = 1; if (f()) { $g->p = 2; }",
            "$g = new Gateway(); if (f()) $g->p = 1; else $g->p = 2;",
            "$g = new Gateway(); if (f()): g(); $g->p = 1; endif;",
            "$g = new Gateway(); for ($i = 0; $i < 2; $i++) $g->p = 1;",
            "$g = new Gateway(); $g->p = 'a'; $g->p .= 'b';",
            "$a = 1; if (f()) { $a = 2; } $g = new Gateway(); $g->p = $a;",
            "$a = ['b' => 1]; $a['b'] = 2; $g = new Gateway(); $g->p = $a['b'];",
            "$a = 1; $b = include 'a.php'; $g = new Gateway(); $g->p = $a;",
            "$a = 1; extract(f()); $g = new Gateway(); $g->p = $a;",
            "$a = 1; $$b = 2; $g = new Gateway(); $g->p = $a;",
            "$a = 1; [$a, $b] = f(); $g = new Gateway(); $g->p = $a;",
            "$a = 1; $b = &$a; $g = new Gateway(); $g->p = $a;",
            "$a = 1; $b = $a = 2; $g = new Gateway(); $g->p = $a;",
            "$a = 1; f($a); $g = new Gateway(); $g->p = $a;",
            "$a = 1; f() && $a = 2; $g = new Gateway(); $g->p = $a;",
            "$a = 1; function f() { $a = 2; } $g = new Gateway(); $g->p = $a;",
            "function f($a = 1) { $g = new Gateway(); $g->p = $a; }",
            "$a = 1; $a++; $g = new Gateway(); $g->p = $a;",
            "$a = 1; function f($a) { $g = new Gateway(); $g->p = $a; }",
            &format!("$a = 'a'; {} $g = new Gateway(); $g->p = $a;", "$a = $a . $a;".repeat(64)),
        ] {
            assert_eq!(property(code), for_php_code(1), "{code}");
        }
    }
}
