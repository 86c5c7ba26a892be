//! The macro that declares settings. One declaration gives a struct's field, its default, and a [`Setting`] that
//! parses, checks, shows and compares the field.
use toml::Value;

use super::value::{Raw, SettingValue};

/// Declares a struct whose fields are settings, its `Default`, and a function `settings` that lists them in order.
///
/// ```text
/// pub struct ClientConfig in "client." {
///     /// The description for the manual.
///     pub shards: u16 = 0 => allowed("a whole number from 0 to 1024"), check(|n| *n <= 1024);
/// }
/// ```
///
/// - The key is the prefix after `in`, followed by the field's name.
/// - Without `=`, the default is that of the type.
/// - The options after `=>` are the methods of [`Field`].
/// - `, const defaults` after the prefix makes `Self::defaults()` usable in constants.
///
/// A struct that several tables share, such as `Quota`, has several settings per field. It is written by hand, and the
/// second form, `fn per_user() for Quota in "per_user." { … }`, declares the settings of one table for its fields.
macro_rules! declare_settings {
    (
        $(#[$attribute:meta])*
        pub struct $name:ident in $prefix:literal $(, $constness:ident defaults)? {$(
            $(#[doc = $doc:literal])+
            $(#[serde $serde:tt])?
            pub $field:ident: $type:ty $(= $default:expr)?
                $(=> $($option:ident $(($($argument:tt)+))?),+)?;
        )+}
    ) => {
        $(#[$attribute])*
        pub struct $name {$(
            $(#[doc = $doc])+
            $(#[serde $serde])?
            pub $field: $type,
        )+}

        impl $name {
            $($constness)? fn defaults() -> Self {
                Self { $($field: declare_settings!(@default $($default)?)),+ }
            }
        }

        impl Default for $name {
            fn default() -> Self {
                Self::defaults()
            }
        }

        declare_settings! {
            fn settings() for $name in $prefix {$(
                $(#[doc = $doc])+
                $field $(=> $($option $(($($argument)+))?),+)?;
            )+}
        }
    };
    (
        $(#[$attribute:meta])*
        fn $function:ident() for $name:ident in $prefix:literal {$(
            $(#[doc = $doc:literal])+
            $($field:ident).+ $(=> $($option:ident $(($($argument:tt)+))?),+)?;
        )+}
    ) => {
        impl $name {
            $(#[$attribute])*
            pub(crate) fn $function() -> Vec<$crate::declaration::Setting<Self>> {
                let fields = [$(Vec::<$crate::declaration::Setting<Self>>::from(
                    $crate::declaration::Field::<Self, _>::new(
                        concat!($prefix, stringify!($($field).+)),
                        concat!($($doc),+).trim_start(),
                        |it| &it.$($field).+,
                        |it| &mut it.$($field).+,
                    )
                    $($(.$option($($($argument)+)?))+)?
                )),+];
                fields.into_iter().flatten().collect()
            }
        }
    };
    (@default) => { Default::default() };
    (@default $default:expr) => { $default };
}
pub(super) use declare_settings;

/// A field of type `F` in a `T` that is being declared. Its methods are the options of a declaration.
pub(super) struct Field<T, F> {
    key: &'static str,
    doc: &'static str,
    allowed: Option<&'static str>,
    check: fn(&F) -> bool,
    flags: Flags,
    get: fn(&T) -> &F,
    get_mut: fn(&mut T) -> &mut F,
}

/// The flags of a setting. The methods of [`Field`] describe them.
#[derive(Clone, Copy, Default)]
pub(super) struct Flags {
    pub(super) secret: bool,
    pub(super) contains_secrets: bool,
    pub(super) keeps_quotes: bool,
    pub(super) reloadable: bool,
    pub(super) cluster_wide: bool,
}

impl<T: 'static, F: 'static> Field<T, F> {
    pub(super) fn new(
        key: &'static str,
        doc: &'static str,
        get: fn(&T) -> &F,
        get_mut: fn(&mut T) -> &mut F,
    ) -> Self {
        Self { key, doc, allowed: None, check: |_| true, flags: Flags::default(), get, get_mut }
    }

    /// Sets the whole key, if it doesn't follow from the field's name.
    pub(super) fn key(self, key: &'static str) -> Self {
        Self { key, ..self }
    }

    /// Describes the allowed values, worded to follow "must be …". The default is the description of the type.
    pub(super) fn allowed(self, allowed: &'static str) -> Self {
        Self { allowed: Some(allowed), ..self }
    }

    /// Accepts only the values that pass this check.
    pub(super) fn check(self, check: fn(&F) -> bool) -> Self {
        Self { check, ..self }
    }

    /// The whole value is a secret. Errors mask it; its type must mask it everywhere else.
    pub(super) fn secret(mut self) -> Self {
        self.flags.secret = true;
        self
    }

    /// Parts of the value are secrets, so errors mask it.
    pub(super) fn contains_secrets(mut self) -> Self {
        self.flags.contains_secrets = true;
        self
    }

    /// Quotes around the value of the environment variable aren't stripped: other programs use the variable's exact
    /// value, and the secret is compared as a whole.
    pub(super) fn keeps_quotes(mut self) -> Self {
        self.flags.keeps_quotes = true;
        self
    }

    /// A reload applies a new value.
    pub(super) fn reloadable(mut self) -> Self {
        self.flags.reloadable = true;
        self
    }

    /// `orbweb doctor` reports nodes whose values differ. Nodes compare one hash per table, so adding this flag to an
    /// existing setting can make a release appear to differ from the previous one.
    pub(super) fn cluster_wide(mut self) -> Self {
        self.flags.cluster_wide = true;
        self
    }

    /// The field is a struct with these settings.
    pub(super) fn table(self, settings: Vec<Setting<F>>) -> Vec<Setting<T>> {
        settings.into_iter().map(|setting| setting.within(self.get, self.get_mut)).collect()
    }

    /// The field adds no setting to the list.
    pub(super) fn skip(self) -> Vec<Setting<T>> {
        Vec::new()
    }
}

impl<T: 'static, F: SettingValue + PartialEq + 'static> From<Field<T, F>> for Vec<Setting<T>> {
    fn from(Field { key, doc, allowed, check, flags, get, get_mut }: Field<T, F>) -> Self {
        vec![Setting {
            key,
            allowed: allowed.unwrap_or(F::ALLOWED),
            doc,
            flags,
            write: Box::new(move |target, raw| {
                let Some(value) = F::read(raw).filter(check) else { return false };
                *get_mut(target) = value;
                true
            }),
            read: Box::new(move |target| get(target).show()),
            differ: Box::new(move |one, other| get(one) != get(other)),
        }]
    }
}

/// The definition of one setting of a `T`: its key, its description and its accessors.
pub struct Setting<T: 'static> {
    /// The key in the file, with dots between table names.
    pub key: &'static str,
    /// The allowed values, worded to follow "must be …".
    pub allowed: &'static str,
    /// The description: what the setting does, its unit, its cost, and how it relates to other settings.
    pub doc: &'static str,
    pub(super) flags: Flags,
    write: Box<WriteFn<T>>,
    read: Box<ReadFn<T>>,
    differ: Box<DifferFn<T>>,
}

type WriteFn<T> = dyn Fn(&mut T, Raw<'_>) -> bool + Send + Sync;
type ReadFn<T> = dyn Fn(&T) -> Option<Value> + Send + Sync;
type DifferFn<T> = dyn Fn(&T, &T) -> bool + Send + Sync;

impl<T> Setting<T> {
    /// Sets the value. Returns false and changes nothing if the value is invalid.
    pub fn set(&self, target: &mut T, raw: Raw<'_>) -> bool {
        (self.write)(target, raw)
    }

    /// The value with secrets masked; `None` if it is unset.
    pub fn get(&self, target: &T) -> Option<Value> {
        (self.read)(target)
    }

    /// Whether the value differs between two targets. Secrets are compared unmasked.
    pub fn differs(&self, one: &T, other: &T) -> bool {
        (self.differ)(one, other)
    }

    /// The same setting for a struct `P` that has the `T` as a field.
    pub(super) fn within<P>(self, get: fn(&P) -> &T, get_mut: fn(&mut P) -> &mut T) -> Setting<P> {
        let Self { key, allowed, doc, flags, write, read, differ } = self;
        Setting {
            key,
            allowed,
            doc,
            flags,
            write: Box::new(move |target, raw| write(get_mut(target), raw)),
            read: Box::new(move |target| read(get(target))),
            differ: Box::new(move |one, other| differ(get(one), get(other))),
        }
    }
}
