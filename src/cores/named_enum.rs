//! Enums whose values have a text each, such as a word in metrics or a reason that clients see.

/// Defines such an enum, with a function for the text of a value and a list of all values. A value stands before its text,
/// perhaps with its number.
#[macro_export]
macro_rules! named_enum {
    (
        $(#[$about:meta])* $vis:vis enum $name:ident,
        $(#[$what:meta])* $text:ident { $($(#[$doc:meta])* $value:ident $(= $number:literal)?: $word:literal,)+ }
    ) => {
        $(#[$about])*
        $vis enum $name {
            $($(#[$doc])* $value $(= $number)?),+
        }

        impl $name {
            /// All of them.
            $vis const ALL: [Self; [$($word),+].len()] = [$(Self::$value),+];

            $(#[$what])*
            $vis const fn $text(self) -> &'static str {
                match self {
                    $(Self::$value => $word),+
                }
            }
        }
    };
}
