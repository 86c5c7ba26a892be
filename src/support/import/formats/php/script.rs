//! Reads the objects that a PHP script creates, and the properties that it assigns to them. It follows variables and
//! constants, but no conditions: a value that depends on one becomes a placeholder.
use std::collections::BTreeMap;
use std::path::Path;

use super::tokens::{Token, tokenize};
use super::{Expression, Lookup, Parser};
use crate::keys::OldKeys;

/// The keywords of blocks that may run once, often or never.
const CONDITIONS: [&str; 9] =
    ["if", "else", "elseif", "switch", "for", "foreach", "while", "do", "catch"];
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
        class,
        objects: Vec::new(),
        holders: BTreeMap::new(),
        blocks: Vec::new(),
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
    class: &'a Class,
    objects: Vec<Instance>,
    /// The index of the object in each variable.
    holders: BTreeMap<String, usize>,
    /// The condition of each open block.
    blocks: Vec<Condition>,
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
        let (line, position) = (self.parser.line(), self.parser.tokens.len());
        match self.parser.next()? {
            Token::Word(variable) if variable.starts_with('$') => self.assign(variable, line)?,
            token if token.is("define") && self.parser.accept("(") => {
                let mut arguments = self.parser.entries(")", 0)?.into_iter().map(|(_, it)| it);
                if let Some((name, value)) =
                    arguments.next().and_then(|it| it.text()).zip(arguments.next())
                {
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
                self.parser.names.retain(|name, _| !name.starts_with('$'))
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
                self.condition = self.block_condition();
            }
            token if token.is(";") && self.parentheses == 0 => {
                self.condition = self.block_condition()
            }
            _ => {}
        }
        Ok(())
    }

    fn block_condition(&self) -> Condition {
        self.blocks.last().copied().flatten()
    }

    /// Handles what follows a variable: `= VALUE`, or `->PROPERTY = VALUE`.
    fn assign(&mut self, variable: &str, line: usize) -> Result<(), String> {
        let mut target = variable.to_owned();
        while self.parser.accept("->")
            && let [(Token::Word(property), _), rest @ ..] = self.parser.tokens
        {
            self.parser.tokens = rest;
            target.extend(["->", property]);
        }
        let value = match self.parser.accept("=") {
            true if self.create(Some(&target))? => return Ok(()),
            true => self.parser.expression(0)?,
            false if self.is_changed_otherwise() => Expression::Unknown(line),
            false => return Ok(()),
        };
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
            keys: OldKeys::default(),
        };
        self.objects.push(Instance { object, condition: self.condition, properties });
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::placeholder::for_php_code;

    const CLASS: Class = Class { suffix: "Gateway", parameters: &["first"] };

    /// The property `p` of the last object.
    fn property(code: &str) -> Value {
        let text = format!("<?php {code}");
        let objects = objects(&text, Path::new("/app"), &CLASS, &|_| None).expect(code);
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
            "$a = 1; $a++; $g = new Gateway(); $g->p = $a;",
            "$a = 1; function f($a) { $g = new Gateway(); $g->p = $a; }",
            &format!("$a = 'a'; {} $g = new Gateway(); $g->p = $a;", "$a = $a . $a;".repeat(64)),
        ] {
            assert_eq!(property(code), for_php_code(1), "{code}");
        }
    }
}
