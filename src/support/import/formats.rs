//! The parsers of the formats in which old servers are configured. Their errors contain no value, which might be a
//! secret.
pub(crate) mod dotenv;
pub(crate) mod json;
pub(crate) mod php;
pub(crate) mod yaml;
