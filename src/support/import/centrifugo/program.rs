//! Tells `deployment` how Centrifugo is configured.
use serde_json::Value;

use super::env_vars::{PREFIX, is_centrifugo_variable, parse_value};
use super::known_keys::is_top_level_key;
use crate::deployment::Program;
use crate::source_file::SourceFile;
use crate::tree::{Tree, lowercase_keys};

/// Secrets in the values of older Helm charts, each with the variable that the chart maps it to.
const HELM_SECRETS: [(&str, &str); 3] = [
    ("tokenhmacsecretkey", "CENTRIFUGO_TOKEN_HMAC_SECRET_KEY"),
    ("apikey", "CENTRIFUGO_API_KEY"),
    ("redisaddress", "CENTRIFUGO_REDIS_ADDRESS"),
];

/// Centrifugo 5 or 6.
pub(super) struct Centrifugo {
    pub(super) version: u8,
}

impl Program for Centrifugo {
    fn name(&self) -> &'static str {
        "Centrifugo"
    }

    fn is_variable(&self, name: &str) -> bool {
        is_centrifugo_variable(name)
    }

    fn is_config_key(&self, key: &str) -> bool {
        is_top_level_key(key)
    }

    fn parse(&self, file: &SourceFile) -> Result<Tree, String> {
        file.tree(self.version == 5, is_centrifugo_variable).map(lowercase_keys)
    }

    fn parse_value(&self, name: &str, text: &str) -> Value {
        parse_value(name, text)
    }

    fn variable_of_flag(&self, flag: &str) -> Option<String> {
        let name = format!("{PREFIX}{}", flag.replace(['.', '-'], "_"));
        (flag != "config" && is_centrifugo_variable(&name)).then_some(name)
    }

    fn variable_of_helm_secret(&self, key: &str) -> Option<&'static str> {
        HELM_SECRETS.iter().find(|(own, _)| *own == key).map(|(_, variable)| *variable)
    }
}
