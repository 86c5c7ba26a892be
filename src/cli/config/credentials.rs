//! Checks the configured certificates and keys as a node does at startup. A problem in them then counts as a
//! configuration error, and is reported with the name of its setting.
use std::fs::metadata;
use std::io;
use std::path::PathBuf;

use crate::node::{outbox_settings, token_verifier};
use orbweb_config::{Config, ConfigError, Problem};
use orbweb_gateway::socket::tls::{Certificate, CertificateError, Pem};
use orbweb_protocol::time::wall_time;
use orbweb_transport::identity::Validity;
use orbweb_transport::{OperatorPem, TlsError};

/// The maximum size in bytes of a certificate file that a node accepts.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Fails if a node wouldn't start with these credentials. Returns warnings for certificates with which it starts, but
/// which peers or clients refuse.
pub(in crate::cli) fn check(config: &Config) -> Result<Vec<String>, ConfigError> {
    let (mut problems, mut warnings) = (Vec::new(), Vec::new());
    for result in [
        check_link_tls(config),
        check_client_tls(config),
        check_token_keys(config),
        check_outbox(config),
    ] {
        match result {
            Ok(warning) => warnings.extend(warning),
            Err(problem) => problems.push(problem),
        }
    }
    if problems.is_empty() { Ok(warnings) } else { Err(ConfigError::Invalid(problems)) }
}

fn check_link_tls(config: &Config) -> Result<Option<String>, Problem> {
    let tls = &config.tls;
    let read = [read("tls.ca", &tls.ca), read("tls.cert", &tls.cert), read("tls.key", &tls.key)];
    let [Some(ca), Some(cert), Some(key)] = collect_files(read)? else { return Ok(None) };
    let rejection = OperatorPem { ca, cert, key }.check(&config.name, wall_time());
    let rejection = rejection.map_err(|error| tls_problem(error, config))?;
    Ok(rejection.map(|error| format!("{error}; peers refuse it")))
}

fn check_client_tls(config: &Config) -> Result<Option<String>, Problem> {
    let tls = &config.client.tls;
    let read = [read("client.tls.cert", &tls.cert), read("client.tls.key", &tls.key)];
    let [Some(cert), Some(key)] = collect_files(read)? else { return Ok(None) };
    let problem = Validity::check_dates(&cert, wall_time());
    Certificate::new(Pem { cert, key }, wall_time).map_err(|error| match error {
        CertificateError::Key(_) => invalid_file("client.tls.key", &tls.key, error.to_string()),
        error => invalid_file("client.tls.cert", &tls.cert, error.to_string()),
    })?;
    Ok(problem
        .map(|problem| format!("`client.tls.cert`: the certificate {problem}; clients refuse it")))
}

/// Checks the token keys. Skips those from `token.jwks_url`, because the check makes no network requests.
fn check_token_keys(config: &Config) -> Result<Option<String>, Problem> {
    let mut offline = config.clone();
    offline.token.jwks_url = None;
    match token_verifier(&offline) {
        Ok(_) => Ok(None),
        Err(error) => Err(Problem::Conflict(format!("{error:#}"))),
    }
}

/// Checks the outbox settings without connecting to the database.
fn check_outbox(config: &Config) -> Result<Option<String>, Problem> {
    outbox_settings(config).map_err(|error| Problem::Conflict(error.to_string()))?;
    Ok(None)
}

/// Reads the file that a setting references. Returns `None` if the setting is unset or the file is a pipe. A pipe can
/// be read only once, so it is left for the node.
fn read(key: &'static str, path: &Option<PathBuf>) -> Result<Option<Vec<u8>>, Problem> {
    let Some(file) = path else { return Ok(None) };
    let read = || match metadata(file)? {
        file_info if !file_info.is_file() => Ok(None),
        file_info if file_info.len() > FILE_BYTES_MAX => {
            Err(io::Error::other(format!("it is longer than {FILE_BYTES_MAX} bytes")))
        }
        _ => std::fs::read(file).map(Some),
    };
    read().map_err(|error| invalid_file(key, path, error.to_string()))
}

/// Returns the contents of all files, or the first problem.
fn collect_files<const N: usize>(
    files: [Result<Option<Vec<u8>>, Problem>; N],
) -> Result<[Option<Vec<u8>>; N], Problem> {
    let mut read = [const { None }; N];
    for (entry, file) in read.iter_mut().zip(files) {
        *entry = file?;
    }
    Ok(read)
}

fn invalid_file(key: &'static str, path: &Option<PathBuf>, reason: String) -> Problem {
    Problem::UnusableFile { key, path: path.clone().unwrap_or_default(), reason }
}

/// Converts a link TLS error into a problem that names the affected file.
fn tls_problem(error: TlsError, config: &Config) -> Problem {
    let tls = &config.tls;
    match error {
        TlsError::Pem { setting: "tls.ca", cause } => invalid_file("tls.ca", &tls.ca, cause),
        TlsError::Pem { setting: "tls.key", cause } => invalid_file("tls.key", &tls.key, cause),
        TlsError::Pem { cause, .. } => invalid_file("tls.cert", &tls.cert, cause),
        error => Problem::Conflict(error.to_string()),
    }
}
