//! The settings of the outbox: the table's name, and how to connect to its database.
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use percent_encoding::percent_decode_str;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls_native_certs::load_native_certs;
use thiserror::Error;
use tokio_postgres::config::{Config, Host, SslMode, TargetSessionAttrs};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::certificate::{DatabaseVerifier, certificate_hint};
use orbweb_runtime::files;

/// The timeout for connecting to the database.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A connection to a database whose machine has died is closed after this time.
const TCP_USER_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum size of a CA file in bytes. A system's CA bundle takes a quarter of it.
const CA_FILE_BYTES_MAX: u64 = 1 << 20;
/// Maximum length of a PostgreSQL identifier.
const NAME_BYTES_MAX: usize = 63;

/// Parameters that only concern Prisma's connection pool. A node has one connection, which works through PgBouncer,
/// and always verifies certificates.
const PRISMA_PARAMETERS: [&str; 8] = [
    "connection_limit",
    "max_connection_lifetime",
    "max_idle_connection_lifetime",
    "pgbouncer",
    "pool_timeout",
    "socket_timeout",
    "sslaccept",
    "statement_cache_size",
];

/// An invalid outbox setting.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum SettingsError {
    /// The database URL is invalid.
    #[error("`outbox.database`: {0}")]
    Database(String),
    /// The table name is invalid.
    #[error(
        "`outbox.table` is {0:?}; expected TABLE or SCHEMA.TABLE, each name with 1 to 63 letters, digits and underscores"
    )]
    Table(String),
    /// The CA file can't be used.
    #[error("`outbox.ca`: {0}")]
    Ca(String),
}

/// The validated settings of the outbox.
#[derive(Clone)]
pub struct OutboxSettings {
    database: Config,
    table: String,
    /// The schema that the URL names, for a table name without one.
    schema: Option<String>,
    tls: MakeRustlsConnect,
}

impl OutboxSettings {
    /// Creates the settings for `table` in the database at the URL `database`. `ca` is a file with the CA of the
    /// database's certificate, or with that certificate itself. With `None`, the system's root CAs are used.
    pub fn new(database: &str, table: &str, ca: Option<&Path>) -> Result<Self, SettingsError> {
        let mut parts = table.split('.');
        if !(parts.clone().count() <= 2 && parts.all(is_identifier)) {
            return Err(SettingsError::Table(table.to_owned()));
        }
        let mut database = database.to_owned();
        let [mode, root_cert_file, schema, _] =
            ["sslmode", "sslrootcert", "schema", "target_session_attrs"]
                .map(|name| take_parameter(&mut database, name));
        for name in PRISMA_PARAMETERS {
            take_parameter(&mut database, name);
        }
        let mut config = parse_database(&database)?;
        if config.get_hosts().is_empty() {
            return Err(SettingsError::Database("the URL has no host".to_owned()));
        }
        let is_local = |host: &Host| match host {
            Host::Unix(_) => true,
            Host::Tcp(name) => matches!(name.as_str(), "localhost" | "127.0.0.1" | "::1"),
        };
        config.ssl_mode(match mode.as_deref() {
            // Local traffic can't be intercepted, and Debian's default certificate names no address.
            None if config.get_hosts().iter().all(is_local) => SslMode::Disable,
            None | Some("prefer" | "allow") => SslMode::Prefer,
            Some("disable") => SslMode::Disable,
            Some("require" | "verify-ca" | "verify-full") => SslMode::Require,
            Some(other) => return Err(SettingsError::Database(format!(
                "`sslmode` is {other:?}; it must be disable, prefer, require, verify-ca or verify-full"
            ))),
        });
        config
            .application_name("orbweb")
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_user_timeout(TCP_USER_TIMEOUT)
            // Rows are deleted, so a read-only server is useless.
            .target_session_attrs(TargetSessionAttrs::ReadWrite);
        let root_cert_file = root_cert_file.filter(|file| file != "system").map(PathBuf::from);
        let (roots, pinned) = match (config.get_ssl_mode(), ca.or(root_cert_file.as_deref())) {
            (SslMode::Disable, _) => (RootCertStore::empty(), Vec::new()),
            (_, Some(file)) => load_ca_file(file)?,
            (_, None) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(load_native_certs().certs);
                (roots, Vec::new())
            }
        };
        let verify_host = mode.as_deref() != Some("verify-ca");
        let tls = MakeRustlsConnect::new(DatabaseVerifier::config(roots, pinned, verify_host));
        Ok(Self { database: config, table: table.to_owned(), schema, tls })
    }

    /// The name of the table.
    pub fn table(&self) -> &str {
        &self.table
    }

    pub(super) fn schema(&self) -> Option<&str> {
        self.schema.as_deref().filter(|schema| !schema.is_empty() && !self.table.contains('.'))
    }

    pub(super) fn database(&self) -> &Config {
        &self.database
    }

    pub(super) fn tls(&self) -> MakeRustlsConnect {
        self.tls.clone()
    }
}

/// Omits the password.
impl fmt::Debug for OutboxSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OutboxSettings").field("table", &self.table).finish_non_exhaustive()
    }
}

/// Parses a URL or a connection string. The error says what to write instead.
fn parse_database(database: &str) -> Result<Config, SettingsError> {
    if database.starts_with("prisma:") || database.starts_with("prisma+") {
        return Err(SettingsError::Database(
            "only Prisma Client can use this URL: write the database's direct URL, which begins with postgres://".to_owned(),
        ));
    }
    database.parse().map_err(|error| {
        let cause = error_chain(&error);
        let option = cause.split_once("unknown option `").map(|(_, it)| it.trim_end_matches('`'));
        let remedy = match option {
            // In Prisma's URLs, `sslcert` is the CA. In those of libpq, it is a client certificate.
            Some("sslcert") => ": if it names the CA, as for Prisma, write `sslrootcert`; nodes present no client certificate",
            Some("sslidentity" | "sslkey" | "sslpassword") => ": nodes present no client certificate, so remove it, and give the database user a password",
            Some(_) => ": remove it from the URL",
            None => "",
        };
        SettingsError::Database(format!("{cause}{remedy}"))
    })
}

/// Whether PostgreSQL accepts this name as an unquoted identifier.
fn is_identifier(name: &str) -> bool {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'_';
    let has_valid_start = name.bytes().next().is_some_and(|b| !b.is_ascii_digit());
    has_valid_start && name.len() <= NAME_BYTES_MAX && name.bytes().all(allowed)
}

/// Formats an error with its chain of sources, and a hint if there is one.
pub(super) fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let next = error.to_string();
        if !text.contains(&next) {
            text = format!("{text}: {next}");
        }
        cause = error.source();
    }
    text.push_str(certificate_hint(&text));
    text
}

/// Removes a parameter from a URL, or from a connection string such as `host=db user=orbweb`, and returns its value.
fn take_parameter(database: &mut String, name: &str) -> Option<String> {
    let prefix = format!("{name}=");
    let is_parameter_start =
        |start: &usize| *start == 0 || database[..*start].ends_with(['?', '&', ' ']);
    let start = database.match_indices(&prefix).map(|(start, _)| start).find(is_parameter_start)?;
    let value_start = start + prefix.len();
    // A value in quotes may contain separators.
    let quoted_len = database[value_start..].strip_prefix('\'').and_then(|rest| rest.find('\''));
    let search_start = value_start + quoted_len.map_or(0, |length| length + 2);
    let end = database[search_start..]
        .find(['&', ' '])
        .map_or(database.len(), |length| search_start + length);
    let value = percent_decode_str(&database[value_start..end]).decode_utf8_lossy();
    let value = value.trim_matches('\'').to_owned();
    // Also remove the separator after the parameter, or the one before it if it is the last parameter.
    let removed = if end < database.len() { start..end + 1 } else { start.saturating_sub(1)..end };
    database.replace_range(removed, "");
    Some(value)
}

/// Loads the certificates in a file, both as a root store and as a list.
fn load_ca_file(
    path: &Path,
) -> Result<(RootCertStore, Vec<CertificateDer<'static>>), SettingsError> {
    let ca_error =
        |reason: &dyn fmt::Display| SettingsError::Ca(format!("{}: {reason}", path.display()));
    let pem = files::read(path, CA_FILE_BYTES_MAX).map_err(|error| ca_error(&error))?;
    let certificates = CertificateDer::pem_slice_iter(&pem).collect::<Result<Vec<_>, _>>();
    let certificates = certificates.map_err(|error| ca_error(&error))?;
    let mut roots = RootCertStore::empty();
    for certificate in &certificates {
        roots.add(certificate.clone()).map_err(|error| ca_error(&error))?;
    }
    if certificates.is_empty() {
        return Err(ca_error(&"no certificate in the file"));
    }
    Ok((roots, certificates))
}
