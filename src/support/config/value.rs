//! Parses one setting value from a file, a flag or an environment variable, and formats it for `config show`.
use std::net::{SocketAddr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;

use humantime_serde::re::humantime;
use toml::Value;

use super::address::{HostPort, MESH_PORT_DEFAULT, parse_ip_and_port};
use super::network::Network;
use super::secret::{MASK, SecretString, masked, masked_url};
use orbweb_protocol::ids::NodeName;
use orbweb_runtime::files::text::unquoted;
use orbweb_runtime::log::LogFormat;

/// An unparsed value.
#[derive(Clone, Copy, Debug)]
pub enum Raw<'a> {
    /// A string from a flag or the environment. List entries are separated by commas or spaces, or the list is written
    /// in TOML.
    Text(&'a str),
    /// A typed value from a file.
    Toml(&'a Value),
}

impl<'a> Raw<'a> {
    /// The string, if the value is one.
    pub(super) fn text(self) -> Option<&'a str> {
        match self {
            Self::Text(text) => Some(text.trim()),
            Self::Toml(value) => value.as_str(),
        }
    }

    /// Formats the value for an error message, with credentials in URLs masked.
    pub fn for_error_message(self) -> String {
        match self {
            Self::Text(text) => format!("{:?}", masked_url(text)),
            Self::Toml(value) => masked(value).to_string(),
        }
    }
}

/// A type that the value of a setting can have.
pub trait SettingValue: Sized {
    /// The allowed values, for error messages: "must be …".
    const ALLOWED: &'static str;
    /// Whether a list entry may contain spaces or quotes, so that only commas separate entries.
    const HAS_SPACES: bool = false;
    /// Parses a value; `None` if it is invalid.
    fn read(raw: Raw<'_>) -> Option<Self>;
    /// The value for `config show`; `None` if it is unset.
    fn show(&self) -> Option<Value>;
}

impl SettingValue for bool {
    const ALLOWED: &'static str = "true or false";

    fn read(raw: Raw<'_>) -> Option<Self> {
        match raw {
            Raw::Text(text) => match text.trim().to_ascii_lowercase().as_str() {
                "true" | "1" | "yes" | "on" => Some(true),
                "false" | "0" | "no" | "off" => Some(false),
                _ => None,
            },
            Raw::Toml(Value::String(text)) => Self::read(Raw::Text(text)),
            Raw::Toml(value) => value.as_bool(),
        }
    }

    fn show(&self) -> Option<Value> {
        Some(Value::Boolean(*self))
    }
}

macro_rules! impl_for_integers {
    ($($kind:ty),+) => { $(
        impl SettingValue for $kind {
            const ALLOWED: &'static str = "a whole number";

            fn read(raw: Raw<'_>) -> Option<Self> {
                match raw {
                    Raw::Text(text) => text.trim().parse().ok(),
                    Raw::Toml(Value::String(text)) => Self::read(Raw::Text(text)),
                    Raw::Toml(value) => value.as_integer()?.try_into().ok(),
                }
            }

            fn show(&self) -> Option<Value> {
                Some(Value::Integer(i64::try_from(*self).unwrap_or(i64::MAX)))
            }
        }
    )+ };
}
impl_for_integers!(u8, u16, u32, usize);

impl SettingValue for String {
    const ALLOWED: &'static str = "a string";

    fn read(raw: Raw<'_>) -> Option<Self> {
        raw.text().map(str::to_owned)
    }

    fn show(&self) -> Option<Value> {
        Some(Value::String(self.clone()))
    }
}

impl SettingValue for SecretString {
    const ALLOWED: &'static str = "a string";

    fn read(raw: Raw<'_>) -> Option<Self> {
        raw.text().map(Self::new)
    }

    fn show(&self) -> Option<Value> {
        Some(Value::String(MASK.to_owned()))
    }
}

impl SettingValue for PathBuf {
    const ALLOWED: &'static str = "a file path";

    fn read(raw: Raw<'_>) -> Option<Self> {
        raw.text().filter(|text| !text.is_empty()).map(Self::from)
    }

    fn show(&self) -> Option<Value> {
        Some(Value::String(self.display().to_string()))
    }
}

impl SettingValue for Duration {
    const ALLOWED: &'static str = "a duration such as \"30s\", \"5m\" or \"500ms\"";

    fn read(raw: Raw<'_>) -> Option<Self> {
        humantime::parse_duration(raw.text()?).ok()
    }

    fn show(&self) -> Option<Value> {
        Some(Value::String(humantime::format_duration(*self).to_string()))
    }
}

/// Implements `SettingValue` through `FromStr` and `Display`.
macro_rules! impl_via_from_str {
    ($($kind:ty: $allowed:literal,)+) => { $(
        impl SettingValue for $kind {
            const ALLOWED: &'static str = $allowed;

            fn read(raw: Raw<'_>) -> Option<Self> {
                raw.text()?.parse().ok()
            }

            fn show(&self) -> Option<Value> {
                Some(Value::String(self.to_string()))
            }
        }
    )+ };
}
impl_via_from_str! {
    NodeName: "1 to 64 letters, digits, dots, dashes and underscores",
    SocketAddr: "an IP address with a port, such as 127.0.0.1:8000",
    SocketAddrV4: "an IPv4 address with a port, such as 10.0.0.1:1236",
    HostPort: "HOST:PORT or HOST (port 7400)",
    Network: "an IP address or a network such as 10.0.0.0/8",
}

/// Implements `SettingValue` for enums with one keyword per variant.
macro_rules! keywords {
    ($($kind:ty: $allowed:literal { $($keyword:literal = $value:ident),+ })+) => { $(
        impl $crate::value::SettingValue for $kind {
            const ALLOWED: &'static str = $allowed;

            fn read(raw: $crate::value::Raw<'_>) -> Option<Self> {
                match raw.text()? {
                    $($keyword => Some(Self::$value),)+
                    _ => None,
                }
            }

            fn show(&self) -> Option<toml::Value> {
                Some(match self { $(Self::$value => $keyword),+ }.into())
            }
        }
    )+ };
}
pub(super) use keywords;

keywords! { LogFormat: "text or json" { "text" = Text, "json" = Json } }

/// The listen address for peers. The port is optional.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MeshListen(pub SocketAddr);

impl SettingValue for MeshListen {
    const ALLOWED: &'static str =
        "an IP address with an optional port (default 7400), such as 0.0.0.0:7400";

    fn read(raw: Raw<'_>) -> Option<Self> {
        parse_ip_and_port(raw.text()?, MESH_PORT_DEFAULT).map(Self)
    }

    fn show(&self) -> Option<Value> {
        self.0.show()
    }
}

impl<T: SettingValue> SettingValue for Option<T> {
    const ALLOWED: &'static str = T::ALLOWED;

    fn read(raw: Raw<'_>) -> Option<Self> {
        T::read(raw).map(Some)
    }

    fn show(&self) -> Option<Value> {
        self.as_ref().and_then(T::show)
    }
}

impl<T: SettingValue> SettingValue for Vec<T> {
    const ALLOWED: &'static str = T::ALLOWED;

    fn read(raw: Raw<'_>) -> Option<Self> {
        match raw {
            Raw::Text(text) => match parse_toml_lists(text) {
                Some(parts) => parts.iter().map(|part| T::read(Raw::Toml(part))).collect(),
                None if T::HAS_SPACES => {
                    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
                    parts.map(|part| T::read(Raw::Text(part))).collect()
                }
                None => split_list(text).map(|part| T::read(Raw::Text(part))).collect(),
            },
            Raw::Toml(value) => {
                value.as_array()?.iter().map(|part| T::read(Raw::Toml(part))).collect()
            }
        }
    }

    fn show(&self) -> Option<Value> {
        Some(Value::Array(self.iter().filter_map(T::show).collect()))
    }
}

/// Splits a list in a string at commas and whitespace. An entry may contain commas only inside braces.
pub(super) fn split_list(text: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0_usize;
    let parts = text.split(move |ch: char| {
        match ch {
            '{' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        ch.is_whitespace() || ch == ',' && depth == 0
    });
    parts.map(|part| unquoted(part).unwrap_or(part)).filter(|part| !part.is_empty())
}

/// Parses a TOML array in a string, such as `["a", "b"]`. Several comma-separated arrays are concatenated, because
/// repeated flags are joined that way. `[::1]:7400` isn't an array.
pub(super) fn parse_toml_lists(text: &str) -> Option<Vec<Value>> {
    let text = text.trim();
    if !text.starts_with('[') || !text.ends_with(']') {
        return None;
    }
    let mut table: toml::Table = format!("lists = [{text}]").parse().ok()?;
    let Some(Value::Array(lists)) = table.remove("lists") else {
        return None;
    };
    let mut parts = Vec::new();
    for list in lists {
        let Value::Array(list) = list else {
            return None;
        };
        parts.extend(list);
    }
    Some(parts)
}
