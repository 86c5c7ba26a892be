//! `orbweb config new`: writes a ready-to-use configuration file with fresh secrets, from the parts in `templates/`.
use std::collections::BTreeSet;
use std::fs::{OpenOptions, remove_file};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use clap::{Args, ValueEnum};

use crate::cli::secret::generate_secret;
use orbweb_config::{ConfigError, HostPort, Problem};

/// One running seed is enough, so a node can join while two are down.
const SEEDS: usize = 3;
/// Far more machines than a cluster has.
const NODES_MAX: usize = 1000;

#[derive(Args, Debug)]
pub(in crate::cli) struct NewFlags {
    /// The file to create, readable only by its owner; must not exist yet [default: standard output]
    file: Option<PathBuf>,
    /// The kinds of application to serve, separated by commas
    #[arg(long = "for", value_name = "KIND", value_delimiter = ',', default_value = "chat")]
    applications: Vec<Application>,
    /// The private addresses of all machines, separated by commas; sets up TLS, and grants clients nothing
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',')]
    production: Vec<HostPort>,
}

#[derive(ValueEnum, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Application {
    Chat,
    Pusher,
    Gatewayworker,
    Redis,
    Workerman,
}

impl Application {
    fn template(self) -> &'static str {
        match self {
            Self::Chat => include_str!("templates/chat.toml"),
            Self::Pusher => include_str!("templates/pusher.toml"),
            Self::Gatewayworker => include_str!("templates/gatewayworker.toml"),
            Self::Redis => include_str!("templates/redis.toml"),
            Self::Workerman => include_str!("templates/workerman.toml"),
        }
    }
}

impl NewFlags {
    /// Whether clients on other machines connect to `listen`. The other kinds of application have their own ports.
    fn needs_certificate(&self) -> bool {
        let uses_listen = |it: &Application| matches!(it, Application::Chat | Application::Pusher);
        !self.production.is_empty() && self.applications.iter().any(uses_listen)
    }
}

pub(super) fn new(flags: &NewFlags, out: &mut dyn Write) -> anyhow::Result<()> {
    let text = fill_in_secrets(template(flags)?)?;
    let Some(path) = &flags.file else { return Ok(out.write_all(text.as_bytes())?) };
    create_private_file(path, &text)?;
    Ok(print_next_steps(flags, path, out)?)
}

/// Joins the parts. Those with top-level settings come before those with tables.
fn template(flags: &NewFlags) -> Result<String, ConfigError> {
    let mut text = include_str!("templates/header.toml").to_owned();
    match flags.production.as_slice() {
        [] => text += include_str!("templates/local.toml"),
        nodes => text += &production_settings(nodes)?,
    }
    if flags.needs_certificate() {
        text += include_str!("templates/public.toml");
    }
    text += include_str!("templates/api.toml");
    let applications: BTreeSet<Application> = flags.applications.iter().copied().collect();
    for application in applications {
        text += application.template();
        if application == Application::Chat {
            text += &chat_permissions(flags);
        }
    }
    Ok(text)
}

/// A trial needs no backend. In production, the lines are commented out, so that the file grants nothing.
fn chat_permissions(flags: &NewFlags) -> String {
    let open = include_str!("templates/chat_open.toml");
    match flags.production.is_empty() {
        true => open.to_owned(),
        false => open.replace("\nallow_", "\n# allow_"),
    }
}

fn production_settings(nodes: &[HostPort]) -> Result<String, ConfigError> {
    let invalid = |message| Err(ConfigError::Invalid(vec![Problem::Conflict(message)]));
    if nodes.len() > NODES_MAX {
        return invalid(format!("--production takes at most {NODES_MAX} machines"));
    }
    let mut seen = BTreeSet::new();
    if let Some(node) = nodes.iter().find(|node| !seen.insert(node.to_string())) {
        return invalid(format!("--production has {node} twice: list each machine once"));
    }
    let seeds: Vec<_> = nodes.iter().take(SEEDS).map(|node| format!("\"{node}\"")).collect();
    Ok(include_str!("templates/production.toml").replace("@SEEDS@", &seeds.join(", ")))
}

/// Gives each placeholder its own secret. A password has only letters and digits, because it becomes part of URLs.
fn fill_in_secrets(mut text: String) -> anyhow::Result<String> {
    while text.contains("@SECRET@") {
        text = text.replacen("@SECRET@", &generate_secret()?, 1);
    }
    while text.contains("@PASSWORD@") {
        text = text.replacen("@PASSWORD@", &generate_secret()?.replace(['+', '/', '='], ""), 1);
    }
    Ok(text)
}

fn print_next_steps(flags: &NewFlags, path: &Path, out: &mut dyn Write) -> io::Result<()> {
    let path = path.display();
    writeln!(out, "{path} has fresh secrets, and only you can read it.")?;
    if flags.production.is_empty() {
        writeln!(out, "Start a node:         orbweb serve --config {path}")?;
        writeln!(
            out,
            "For a cluster:        set `join` in it, and start a node on each machine with a copy"
        )?;
    } else {
        writeln!(
            out,
            "On each machine:      copy it to /etc/orbweb/orbweb.toml, and set `zone` and `admin_listen`"
        )?;
        if flags.needs_certificate() {
            writeln!(out, "For TLS:              put fullchain.pem and privkey.pem beside it")?;
        }
        writeln!(out, "Start the nodes:      systemctl enable --now orbweb")?;
        writeln!(out, "All steps:            docs/tutorials/production.md")?;
    }
    if flags.applications.contains(&Application::Chat) {
        writeln!(out, "A token for a user:   orbweb token --user alice --config {path}")?;
    }
    Ok(())
}

/// Writes a new file that only its owner can read.
pub(super) fn create_private_file(path: &Path, text: &str) -> anyhow::Result<()> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    if opened.as_ref().is_err_and(|error| error.kind() == ErrorKind::AlreadyExists) {
        bail!("{} exists, and its secrets may be in use: choose another file", path.display());
    }
    let written = opened.and_then(|mut file| {
        // A partial file would block the next attempt.
        file.write_all(text.as_bytes()).inspect_err(|_| drop(remove_file(path)))
    });
    written.with_context(|| format!("cannot write {}", path.display()))
}
