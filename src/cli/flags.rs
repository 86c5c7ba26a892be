//! The flags that set configuration values. `config` validates them, as it does for all configuration layers (file,
//! environment, flags).
use std::io::{self, Write as _};
use std::path::PathBuf;

use clap::Args;

use orbweb_config::layers::Flag;
use orbweb_config::{Config, ConfigError, Layers, Problem, ProcessEnv};
use orbweb_runtime::sanitize::SanitizingWriter;

/// The location of the configuration file.
#[derive(Args, Debug, Clone, Default)]
pub(super) struct ConfigFlag {
    /// Configuration file (TOML); also ORBWEB_CONFIG
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
}

impl ConfigFlag {
    /// Loads the configuration without flag overrides, and without reading secrets from files.
    pub(super) fn load_without_secrets(&self, env: &ProcessEnv) -> anyhow::Result<Config> {
        let layers = Layers { file: self.config.clone(), flags: Vec::new() };
        Ok(Config::load(&layers, env)?)
    }

    /// Also reads the API keys, for commands that query a node. If the key file can't be read, prints the error and
    /// continues, because some requests need no key.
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
    /// This node's name, unique in the cluster [default: derived from the host name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Address for clients and HTTP [default: 127.0.0.1:8000]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<String>,
    /// The URL at which others reach that address
    #[arg(long, value_name = "URL")]
    client_url: Option<String>,
    /// Address for peers, UDP [default: 0.0.0.0:7400 if there is a secret, else none]
    #[arg(long, value_name = "IP[:PORT]")]
    mesh_listen: Option<String>,
    /// The address at which peers reach this node
    #[arg(long, value_name = "HOST[:PORT]")]
    mesh_advertise: Option<String>,
    /// A seed node through which to join the cluster; repeatable
    #[arg(long, value_name = "HOST[:PORT]")]
    join: Vec<String>,
    /// File with the cluster secret; or ORBWEB_SECRET. `orbweb secret` generates one
    #[arg(long, value_name = "FILE")]
    secret_file: Option<String>,
    /// The cluster's name [default: orbweb]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Replication factor: how many nodes store a publication before it is acknowledged [default: 2]
    #[arg(long, value_name = "1-5")]
    copies: Option<String>,
    /// Time limit for a graceful shutdown [default: 30s]
    #[arg(long, value_name = "DURATION")]
    drain_timeout: Option<String>,
    /// CA for peer certificates, instead of the one derived from the secret
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<String>,
    /// This node's certificate for peers
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<String>,
    /// The private key of that certificate
    #[arg(long, value_name = "FILE")]
    tls_key: Option<String>,
    /// Log level [default: info]
    #[arg(long, value_name = "LEVEL")]
    log_level: Option<String>,
    /// Log format: text or json [default: text]
    #[arg(long, value_name = "FORMAT")]
    log_format: Option<String>,
    /// Development mode: any client may act as any user and do anything; loopback only
    #[arg(long)]
    dev: bool,
    /// Allow development mode on non-loopback addresses
    #[arg(long)]
    dev_anywhere: bool,
    /// Set any configuration key, such as namespaces.chat.presence=true; repeatable
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
    /// Exit when standard input closes, so that the demo's nodes always exit with it
    #[arg(long, hide = true)]
    pub(super) stop_with_stdin: bool,
    /// Only check that the node would start; a running node asks this before it restarts
    #[arg(long, hide = true)]
    pub(super) check_restart: bool,
    /// Hold the data of the running node that has these settings, if only its memory has it; otherwise exit at once
    #[arg(long, hide = true)]
    pub(super) stand_in: bool,
}

impl ServeFlags {
    /// Loads the configuration with these flags as overrides.
    pub(super) fn load(&self, env: &ProcessEnv) -> anyhow::Result<Config> {
        let layers = Layers { file: self.file.config.clone(), flags: self.overrides()? };
        Ok(Config::load(&layers, env)?)
    }

    /// Returns the given flags as key-value overrides.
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
