//! The flags that set configuration. `config` checks their values, as it does for all layers.
use std::io::{self, Write as _};
use std::path::PathBuf;

use clap::Args;

use crate::config::layers::Flag;
use crate::config::{Config, ConfigError, Layers, Problem, ProcessEnv};
use crate::sanitize::SanitizingWriter;

/// Where the configuration file is.
#[derive(Args, Debug, Clone, Default)]
pub(super) struct ConfigFlag {
    /// Configuration file (TOML); also ORBWEB_CONFIG
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
}

impl ConfigFlag {
    /// The configuration without further flags. It has no secrets that are in files.
    pub(super) fn load_without_secrets(&self, env: &ProcessEnv) -> anyhow::Result<Config> {
        let layers = Layers { file: self.config.clone(), flags: Vec::new() };
        Ok(Config::load(&layers, env)?)
    }

    /// The same with the keys of the server API, for commands that ask a node. If the file with the keys
    /// can't be read, it says so and goes on: some questions need no key.
    pub(super) fn load(&self, env: &ProcessEnv) -> anyhow::Result<Config> {
        let mut config = self.load_without_secrets(env)?;
        if let Err(problem) = config.read_api_keys() {
            writeln!(SanitizingWriter::new(io::stderr()), "orbweb: {problem}")?;
        }
        Ok(config)
    }
}

/// Flags of a node. Each overrides ORBWEB_NAME_OF_FLAG, which overrides the file.
#[derive(Args, Debug, Clone, Default)]
pub(super) struct ServeFlags {
    #[command(flatten)]
    pub(super) file: ConfigFlag,
    /// This node's name, unique in the cluster [default: made of the host's]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Address for clients and HTTP [default: 127.0.0.1:8000]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<String>,
    /// How others reach that address
    #[arg(long, value_name = "URL")]
    client_url: Option<String>,
    /// Address for peers, UDP [default: 0.0.0.0:7400 if there is a secret, else none]
    #[arg(long, value_name = "IP[:PORT]")]
    mesh_listen: Option<String>,
    /// How peers reach that address
    #[arg(long, value_name = "HOST[:PORT]")]
    mesh_advertise: Option<String>,
    /// A peer to ask for the way into its cluster; repeatable
    #[arg(long, value_name = "HOST[:PORT]")]
    join: Vec<String>,
    /// File with the cluster's secret; or ORBWEB_SECRET. `orbweb secret` makes one
    #[arg(long, value_name = "FILE")]
    secret_file: Option<String>,
    /// The cluster's name [default: orbweb]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// How many nodes hold a publication before it is acknowledged [default: 2]
    #[arg(long, value_name = "1-5")]
    copies: Option<String>,
    /// How long an orderly stop may take [default: 30s]
    #[arg(long, value_name = "DURATION")]
    drain_timeout: Option<String>,
    /// Authority for peers' certificates, in place of the one derived from the secret
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<String>,
    /// This node's certificate for peers
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<String>,
    /// The key of that certificate
    #[arg(long, value_name = "FILE")]
    tls_key: Option<String>,
    /// Level of the log [default: info]
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// How log lines look: text or json [default: text]
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// Development mode: everybody may be every user and do everything; loopback only
    #[arg(long)]
    dev: bool,
    /// Development mode on addresses outside loopback
    #[arg(long)]
    dev_anywhere: bool,
    /// Any key of the configuration, such as namespaces.chat.presence=true; repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Exit when standard input ends: the demo's nodes go with it, however it ends
    #[arg(long, hide = true)]
    pub(super) stop_with_stdin: bool,
}

impl ServeFlags {
    /// The configuration with these flags on top.
    pub(super) fn load(&self, env: &ProcessEnv) -> anyhow::Result<Config> {
        let layers = Layers { file: self.file.config.clone(), flags: self.overrides()? };
        Ok(Config::load(&layers, env)?)
    }

    /// The flags that were given, as values of keys.
    fn overrides(&self) -> anyhow::Result<Vec<Flag>> {
        let mut flags = Vec::new();
        for assignment in &self.set {
            let (key, value) = assignment.split_once('=').ok_or_else(|| {
                let message = format!("--set {assignment:?} is not of the form KEY=VALUE");
                ConfigError::Invalid(vec![Problem::Conflict(message)])
            })?;
            flags.push(flag(key, "--set", value));
        }
        for (key, name, value) in [
            ("name", "--name", &self.name),
            ("listen", "--listen", &self.listen),
            ("client_url", "--client-url", &self.client_url),
            ("mesh_listen", "--mesh-listen", &self.mesh_listen),
            ("mesh_advertise", "--mesh-advertise", &self.mesh_advertise),
            ("secret_file", "--secret-file", &self.secret_file),
            ("cluster", "--cluster", &self.cluster),
            ("copies", "--copies", &self.copies),
            ("drain_timeout", "--drain-timeout", &self.drain_timeout),
            ("tls.ca", "--tls-ca", &self.tls_ca),
            ("tls.cert", "--tls-cert", &self.tls_cert),
            ("tls.key", "--tls-key", &self.tls_key),
            ("log.level", "--log-level", &self.log_level),
            ("log.format", "--log-format", &self.log_format),
        ] {
            flags.extend(value.as_ref().map(|value| flag(key, name, value)));
        }
        flags.extend(self.join.iter().map(|seed| flag("join", "--join", seed)));
        flags.extend(self.dev.then(|| flag("dev", "--dev", "true")));
        flags.extend(self.dev_anywhere.then(|| flag("dev_anywhere", "--dev-anywhere", "true")));
        Ok(flags)
    }
}

fn flag(key: &str, name: &str, value: &str) -> Flag {
    Flag { key: key.to_owned(), flag: name.to_owned(), value: value.to_owned() }
}
