//! Case- and accent-insensitive name search. It also accepts both Unicode forms of an accented letter: precomposed, or
//! the base letter followed by a combining mark.
use unicode_normalization::UnicodeNormalization as _;
use unicode_normalization::char::is_combining_mark;

use orbweb_protocol::channel::CHANNEL_BYTES_MAX;
use orbweb_protocol::pattern::escape;

/// Maximum number of characters that go into the pattern, which bounds its length.
const PATTERN_CHARS_MAX: usize = 12;
/// A pattern for an optional combining mark.
const COMBINING_MARK: &str = "{,[\u{300}-\u{36f}]}";

/// A substring to search for in names.
pub(super) struct SearchText {
    /// The text in lower case and without accents. `None` if the text is a glob pattern.
    folded: Option<String>,
    /// The glob by which nodes preselect names. It can yield false positives.
    pub(super) pattern: String,
}

impl SearchText {
    /// `*`, `?` and brackets mean the same as in the `channels` method. Returns `None` if no name can match.
    pub(super) fn new(text: &str) -> Option<Self> {
        if text.contains(['*', '?', '[', '{', '\\']) {
            let pattern = format!("*{text}*");
            return (pattern.len() <= CHANNEL_BYTES_MAX).then_some(Self { folded: None, pattern });
        }
        let folded = fold(text);
        let letters = folded.chars().take(PATTERN_CHARS_MAX).map(|letter| match letter {
            'a'..='z' => format!("[{letter}{}À-ỿ]{COMBINING_MARK}", letter.to_ascii_uppercase()),
            _ if letter.is_alphabetic() => format!("?{COMBINING_MARK}"),
            // Inbox names encode a comma differently.
            ',' => "*".to_owned(),
            _ => escape(letter.encode_utf8(&mut [0; 4])),
        });
        let pattern = format!("*{}*", letters.collect::<String>());
        Some(Self { folded: Some(folded), pattern })
    }

    /// Whether the name contains the text.
    pub(super) fn matches(&self, name: &str) -> bool {
        self.folded.as_ref().is_none_or(|needle| fold(name).contains(needle))
    }
}

/// Converts to lower case and strips accents.
fn fold(text: &str) -> String {
    let lowercase = text.nfd().flat_map(char::to_lowercase);
    lowercase.filter(|letter| !is_combining_mark(*letter)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use orbweb_protocol::pattern::Pattern;

    #[test]
    fn search_ignores_case_and_accents() {
        let finds = |text: &str, name: &str| {
            let search = SearchText::new(text).expect(text);
            let pattern = Pattern::parse(&search.pattern).expect(&search.pattern);
            pattern.matches(name) && search.matches(name)
        };
        for (text, name) in [
            ("alice", "Alice Zoë"),
            ("zoe", "Alice Zoë"),
            ("ZOË", "Alice Zoe\u{308}"),
            ("zoe\u{308}", "Alice Zoë"),
            ("noel", "Noe\u{308}l"),
            ("nguyen", "Nguyễn"),
            ("иван", "Иван"),
            ("chat:a", "chat:a-b"),
            ("ng, alice", "Ng, Alice"),
            ("a*z", "chat:a-z"),
            ("abcdefghijklmnop", "ABCDEFGHIJKLMNOP"),
        ] {
            assert!(finds(text, name), "{text} {name}");
        }
        for (text, name) in [
            ("alice", "Alicia"),
            ("zoe", "Zöä"),
            ("abcdefghijklmnop", "abcdefghijklmnox"),
            ("a.c", "abc"),
        ] {
            assert!(!finds(text, name), "{text} {name}");
        }
        let longest = SearchText::new(&"é".repeat(300)).expect("a text").pattern;
        assert!(longest.len() <= CHANNEL_BYTES_MAX, "{}", longest.len());
        assert!(SearchText::new(&"*".repeat(300)).is_none());
    }
}
