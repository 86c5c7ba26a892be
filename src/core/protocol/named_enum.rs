//! Enums with a string for each variant, such as a metric label or a reason that clients see.

/// Defines an enum, a method that returns the string of a variant, and a list of all variants. Each variant is written
/// as `Variant: "string"` or `Variant = number: "string"`.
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
            /// All variants, in the order of their declaration.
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
