//! Parses query strings as PHP does: `a[x][]=1` is an array within an array. Cookies are parsed in the same way.
use percent_encoding::percent_decode;

use orbweb_php::PhpWriter;

/// Maximum number of parameters. PHP has the same limit.
const PARAMETERS_MAX: usize = 1000;
/// Maximum nesting depth. PHP has the same limit.
const DEPTH_MAX: usize = 64;

/// A PHP array of strings and arrays, in insertion order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Parameters {
    entries: Vec<(Vec<u8>, Parameter)>,
    /// The next index that `[]` stands for.
    next_index: usize,
}

#[derive(Debug, PartialEq, Eq)]
enum Parameter {
    Text(Vec<u8>),
    Array(Parameters),
}

impl Parameters {
    /// Parses `NAME=VALUE` pairs. The separator is `&` in a query string, and `;` in a cookie header.
    pub(super) fn parse(text: &str, separator: char) -> Self {
        let mut all = Self::default();
        for pair in text
            .split(separator)
            .map(str::trim)
            .filter(|pair| !pair.is_empty())
            .take(PARAMETERS_MAX)
        {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = url_decode(name);
            let (name, keys) = split_keys(&name);
            if !name.is_empty() && keys.len() < DEPTH_MAX {
                all.set(Some(&name), &keys, url_decode(value));
            }
        }
        all
    }

    /// A `key` of `None` stands for the next index.
    fn set(&mut self, key: Option<&[u8]>, nested_keys: &[Option<&[u8]>], value: Vec<u8>) {
        let key = key.map_or_else(|| self.next_index.to_string().into_bytes(), <[u8]>::to_vec);
        let number = std::str::from_utf8(&key).ok().and_then(|key| key.parse::<usize>().ok());
        self.next_index =
            number.map_or(self.next_index, |number| self.next_index.max(number.saturating_add(1)));
        let existing = self.entries.iter().position(|(it, _)| *it == key);
        let index = existing.unwrap_or_else(|| {
            self.entries.push((key, Parameter::Text(Vec::new())));
            self.entries.len() - 1
        });
        let (_, entry) = &mut self.entries[index];
        let Some((next, nested_keys)) = nested_keys.split_first() else {
            *entry = Parameter::Text(value);
            return;
        };
        if let Parameter::Text(_) = entry {
            *entry = Parameter::Array(Self::default());
        }
        if let Parameter::Array(array) = entry {
            array.set(*next, nested_keys, value);
        }
    }

    pub(super) fn write(&self, writer: &mut PhpWriter) {
        writer.array(self.entries.iter(), |writer, (key, entry)| {
            writer.key(key);
            match entry {
                Parameter::Text(text) => writer.string(text),
                Parameter::Array(array) => array.write(writer),
            }
        });
    }
}

fn url_decode(text: &str) -> Vec<u8> {
    percent_decode(text.replace('+', " ").as_bytes()).collect()
}

/// Splits `name[key][]` into the name and its keys. Like PHP, it replaces dots and spaces in the name with underscores.
fn split_keys(name: &[u8]) -> (Vec<u8>, Vec<Option<&[u8]>>) {
    let open =
        name.iter().position(|byte| *byte == b'[').filter(|open| name[*open..].contains(&b']'));
    let (base, mut rest) = name.split_at(open.unwrap_or(name.len()));
    let mut keys = Vec::new();
    while let Some(inner) = rest.strip_prefix(b"[")
        && let Some(close) = inner.iter().position(|byte| *byte == b']')
    {
        keys.push(Some(&inner[..close]).filter(|key| !key.is_empty()));
        rest = &inner[close + 1..];
    }
    let replaced = |byte: &u8| if matches!(byte, b'.' | b' ' | b'[') { b'_' } else { *byte };
    (base.iter().map(replaced).collect(), keys)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str, separator: char) -> String {
        let mut writer = PhpWriter::default();
        Parameters::parse(text, separator).write(&mut writer);
        String::from_utf8(writer.finish()).expect("text")
    }

    #[test]
    fn parameters_are_parsed_as_in_php() {
        // The expected values are those of `parse_str` in PHP 8.2.
        for (text, array) in [
            ("", "a:0:{}"),
            ("a=1&b=x%20y+z&a=2", r#"a:2:{s:1:"a";s:1:"2";s:1:"b";s:5:"x y z";}"#),
            ("t.o k=1&flag", r#"a:2:{s:5:"t_o_k";s:1:"1";s:4:"flag";s:0:"";}"#),
            (
                "a[]=1&a[]=2&a[x][y]=3",
                r#"a:1:{s:1:"a";a:3:{i:0;s:1:"1";i:1;s:1:"2";s:1:"x";a:1:{s:1:"y";s:1:"3";}}}"#,
            ),
            ("a=1&a[5]=2&a[]=3", r#"a:1:{s:1:"a";a:2:{i:5;s:1:"2";i:6;s:1:"3";}}"#),
            ("a[=1&=2", r#"a:1:{s:2:"a_";s:1:"1";}"#),
        ] {
            assert_eq!(parse(text, '&'), array, "{text}");
        }
        assert_eq!(
            parse("id=7; name=a%3Db", ';'),
            r#"a:2:{s:2:"id";s:1:"7";s:4:"name";s:3:"a=b";}"#
        );
    }
}
