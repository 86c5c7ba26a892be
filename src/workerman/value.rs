//! A serialized value inside the body of a frame. The node checks it and copies its bytes, and never builds it.
//!
//! PHP numbers the values of a body from 1, in the order in which they begin. An object or a reference that occurs
//! again is written as a link to that number: `r:N;` counts as a value itself, `R:N;` doesn't. So the links in a value
//! change when it moves to another place.
use std::borrow::Cow;

use super::number::PhpNumber;
use crate::php::PhpCursor;

/// Deepest nesting of a value: the most that PHP reads by default.
pub const NESTING_MAX: usize = 4096;
/// How deep links are looked for in what classes have written in their own way.
const CUSTOM_NESTING_MAX: usize = 16;

/// See the module.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PhpValue<'a> {
    pub(super) text: &'a [u8],
    /// Its number in its body.
    number: usize,
    /// Whether its text may depend on that number.
    has_links: bool,
}

/// Something in a value that may depend on the value's number.
enum Landmark<'a> {
    /// `r:` or `R:`, and the number.
    Link(&'a [u8], usize),
    /// An object that has serialized itself: `C:…:"CLASS"`, and its bytes.
    Custom(&'a [u8], &'a [u8]),
}

/// Reads the values of a body one after the other, and counts them.
#[derive(Clone, Debug)]
pub(super) struct ValueScanner<'a> {
    pub(super) cursor: PhpCursor<'a>,
    /// The number of the last value that has begun.
    count: usize,
    /// Whether `count` may be too low, because values in the bytes of a class count, too.
    is_unsure: bool,
}

impl<'a> ValueScanner<'a> {
    /// `before`: how many values stand before the text.
    pub(super) fn new(text: &'a [u8], before: usize) -> Self {
        Self { cursor: PhpCursor::new(text), count: before, is_unsure: false }
    }

    /// Enters an array, and returns how many entries it has.
    pub(super) fn array(&mut self) -> Option<usize> {
        self.count += 1;
        self.cursor.skip(b"a:")?;
        self.cursor.opening()
    }

    /// The key of an entry.
    pub(super) fn key(&mut self) -> Option<&'a [u8]> {
        self.cursor.key().filter(|key| is_sound(key))
    }

    /// The next value; `None` if PHP couldn't read it.
    pub(super) fn value(&mut self) -> Option<PhpValue<'a>> {
        let (from, number, mut has_links) = (self.cursor.at(), self.count + 1, false);
        self.walk(|_, _| has_links = true)?;
        Some(PhpValue { text: self.cursor.since(from), number, has_links })
    }

    /// Goes over one value, and tells each landmark with the place of its text.
    fn walk(&mut self, mut tell: impl FnMut(Landmark<'a>, std::ops::Range<usize>)) -> Option<()> {
        // For each open array or object, the entries that haven't begun.
        let mut open: Vec<usize> = Vec::new();
        loop {
            let (from, kind) = (self.cursor.at(), self.cursor.peek()?);
            match kind {
                b'a' => open.push(self.array()?),
                b'O' => open.push(self.cursor.class().and_then(|_| self.cursor.opening())?),
                b'C' => {
                    let custom = Landmark::Custom(self.cursor.class()?, self.cursor.braced()?);
                    self.is_unsure = true;
                    tell(custom, from..self.cursor.at());
                }
                b'r' | b'R' => {
                    let exists = |to: &usize| *to > 0 && (*to <= self.count || self.is_unsure);
                    let to = self.cursor.link().filter(exists)?;
                    tell(Landmark::Link(&self.cursor.since(from)[..2], to), from..self.cursor.at());
                }
                _ => drop(self.cursor.plain().filter(|plain| is_sound(plain))?),
            }
            self.count += usize::from(!matches!(kind, b'a' | b'R'));
            if open.len() > NESTING_MAX {
                return None;
            }
            while open.pop_if(|left| *left == 0).is_some() {
                self.cursor.skip(b"}")?;
            }
            let Some(left) = open.last_mut() else { return Some(()) };
            *left -= 1;
            self.key()?;
        }
    }
}

impl<'a> PhpValue<'a> {
    /// The value of a field that is missing.
    pub(super) const NULL: Self = Self { text: b"N;", number: 1, has_links: false };

    /// Its bytes, if it is a string.
    pub(super) fn string(self) -> Option<&'a [u8]> {
        string_in(self.text)
    }

    /// The name that it gives as the key of an array, where `"123"`, `123` and `123.0` are the same.
    pub(super) fn name(self) -> Option<Cow<'a, [u8]>> {
        if let Some(string) = self.string() {
            return Some(string.into());
        }
        let number = PhpNumber::of_step(self.text).filter(|_| self.text != Self::NULL.text)?;
        Some(number.truncated().to_string().into_bytes().into())
    }

    /// Its entries' values, if it is an array.
    pub(super) fn elements(self) -> Option<impl Iterator<Item = Self> + Clone + use<'a>> {
        let mut scanner = ValueScanner::new(self.text, self.number - 1);
        let count = scanner.array()?;
        Some((0..count).map_while(move |_| scanner.key().and_then(|_| scanner.value())))
    }

    /// The bytes that PHP writes for this value alone.
    pub(super) fn alone(self) -> Option<Vec<u8>> {
        let mut alone = Vec::with_capacity(self.text.len());
        self.copy_as(1, &mut alone).map(|()| alone)
    }

    /// Appends it for a place where it has another number. `None` if it has a link to a value outside it.
    pub(super) fn copy_as(self, number: usize, to: &mut Vec<u8>) -> Option<()> {
        if !self.has_links {
            to.extend_from_slice(self.text);
            return Some(());
        }
        Renumbering { old: self.number, new: number }.copy(self.text, 0, to)
    }
}

/// The number of a value before and after a move.
#[derive(Clone, Copy)]
struct Renumbering {
    old: usize,
    new: usize,
}

impl Renumbering {
    /// `None` unless `text` is one value whose links all stay within the value that moves.
    fn copy(self, text: &[u8], depth: usize, to: &mut Vec<u8>) -> Option<()> {
        let mut scanner = ValueScanner { is_unsure: true, ..ValueScanner::new(text, 0) };
        let (mut copied, mut is_inside) = (0, true);
        scanner.walk(|landmark, place| {
            to.extend_from_slice(&text[copied..place.start]);
            copied = place.end;
            match landmark {
                Landmark::Link(kind, link) => {
                    let moved = link.checked_sub(self.old).and_then(|it| it.checked_add(self.new));
                    is_inside &= moved.is_some();
                    to.extend_from_slice(kind);
                    to.extend_from_slice(format!("{};", moved.unwrap_or_default()).as_bytes());
                }
                Landmark::Custom(class, bytes) => {
                    let bytes = self.custom(bytes, depth);
                    to.extend_from_slice(class);
                    to.extend_from_slice(format!(":{}:{{", bytes.len()).as_bytes());
                    to.extend_from_slice(&bytes);
                    to.push(b'}');
                }
            }
        })?;
        to.extend_from_slice(&text[copied..]);
        (is_inside && scanner.cursor.peek().is_none()).then_some(())
    }

    /// Most classes write their bytes with `serialize`, whose numbers then go on from those outside. Others stay.
    fn custom(self, bytes: &[u8], depth: usize) -> Cow<'_, [u8]> {
        let mut moved = Vec::new();
        match depth < CUSTOM_NESTING_MAX && self.copy(bytes, depth + 1, &mut moved).is_some() {
            true => moved.into(),
            false => bytes.into(),
        }
    }
}

/// The bytes of a serialized string.
pub(super) fn string_in(serialized: &[u8]) -> Option<&[u8]> {
    PhpCursor::new(serialized.strip_prefix(b"s:")?).quoted()
}

/// Whether a truth value or a number is one. A client that can't unserialize an event ends its process.
fn is_sound(plain: &[u8]) -> bool {
    match plain[0] {
        b'b' => matches!(plain, b"b:0;" | b"b:1;"),
        b'i' | b'd' => PhpNumber::of(plain).is_some(),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, before: usize) -> Option<PhpValue<'_>> {
        ValueScanner::new(text.as_bytes(), before).value()
    }

    fn alone(text: &str, before: usize) -> Option<String> {
        String::from_utf8(read(text, before)?.alone()?).ok()
    }

    #[test]
    fn links_follow_their_value_and_texts_that_look_like_links_stay() {
        let with = |object: usize, number: usize| {
            format!(
                r#"a:4:{{i:0;O:1:"A":1:{{s:1:"x";i:5;}}i:1;r:{object};i:2;R:{number};i:3;s:5:"r:10;";}}"#
            )
        };
        assert_eq!(alone(&with(10, 11), 8), Some(with(2, 3)));
        assert_eq!(alone(&with(8, 11), 8), None, "it leads outside");
        assert_eq!(read(&with(10, 13), 8), None, "it leads to a later value");
    }

    #[test]
    fn links_in_the_bytes_of_a_class_change_with_their_length() {
        let moved = alone(r#"C:1:"A":31:{a:2:{i:0;O:1:"B":0:{}i:1;r:11;}}"#, 8);
        assert_eq!(moved.as_deref(), Some(r#"C:1:"A":30:{a:2:{i:0;O:1:"B":0:{}i:1;r:3;}}"#));
        let own = r#"C:1:"A":6:{r:11;x}"#;
        assert_eq!(alone(own, 8).as_deref(), Some(own));
    }

    #[test]
    fn what_php_cannot_read_is_no_value() {
        let nested =
            |depth| ["a:1:{i:0;".repeat(depth), "N;".to_owned(), "}".repeat(depth)].concat();
        assert!(read(&nested(NESTING_MAX), 0).is_some() && read(r#"E:3:"A:B";"#, 0).is_some());
        for text in [
            &*nested(NESTING_MAX + 1),
            "",
            "i:1",
            "i:;",
            "i:1.5;",
            "b:2;",
            "d:x;",
            "d:inf;",
            "a:1:{}",
            "a:0:{i:0;N;}",
            "a:1:{i:x;N;}",
            "a:1:{d:1;N;}",
            "a:1:{i:0;r:0;}",
            "a:18446744073709551615:{",
            r#"s:5:"a";"#,
        ] {
            assert_eq!(read(text, 0), None, "{text}");
        }
    }

    #[test]
    fn names_of_digits_are_one_name() {
        let name = |text| read(text, 0).and_then(PhpValue::name).map(Cow::into_owned);
        for text in [r#"s:3:"123";"#, "i:123;", "d:123;", "d:123.9;"] {
            assert_eq!(name(text), Some(b"123".to_vec()), "{text}");
        }
        assert_eq!([name("N;"), name("a:0:{}")], [None, None]);
    }
}
