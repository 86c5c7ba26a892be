//! Reads secrets from files: the cluster secrets, the token keys, the API keys, the hook secrets, the Redis password
//! and the outbox database URL. The CLI reads them at startup.
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::access::{HMAC_SECRET_ALLOWED, is_hmac_secret};
use super::api_key::{API_KEY_ALLOWED, is_api_key};
use super::error::{ConfigError, Problem};
use super::hook::check_secret;
use super::secret::{MASK, SecretString};
use super::{Config, SettingOrigin};
use orbweb_runtime::files::text::read_text;
use orbweb_runtime::secret::Secret;

/// Length of the shortest kind of secret, an API key.
const SECRET_LEN_MIN: usize = 16;
/// Maximum length of a typical file extension.
const EXTENSION_LEN_MAX: usize = 5;

impl Config {
    /// Reads the secrets that are configured as files, and validates the cluster secrets. Afterwards `secret`,
    /// `previous_secret`, `token.hmac_secret`, `api.keys`, `redis.password` and `outbox.database` contain them.
    pub fn read_secrets(mut self) -> Result<Self, ConfigError> {
        let mut problems = Vec::new();
        let (secret, previous) = (&mut self.secret, &mut self.previous_secret);
        for (keys, secret, file) in [
            (["secret", "secret_file"], secret, &self.secret_file),
            (["previous_secret", "previous_secret_file"], previous, &self.previous_secret_file),
        ] {
            problems.extend(read_cluster_secret(keys, secret, file.as_deref()).err());
        }
        problems.extend(self.read_token_secret().err());
        problems.extend(self.read_token_keys().err().map(mask_secret_path));
        problems.extend(self.read_api_keys().err());
        problems.extend(self.read_redis_password().err());
        problems.extend(self.read_outbox_database().err());
        problems.extend(self.read_hook_secrets().err().map(mask_secret_path));
        if problems.is_empty() { Ok(self) } else { Err(ConfigError::Invalid(problems)) }
    }

    /// Reads the secret for connect tokens, if it is in a file.
    pub fn read_token_secret(&mut self) -> Result<(), Problem> {
        let Some(path) = &self.token.hmac_secret_file else { return Ok(()) };
        let unusable = |reason: String| unusable_file("token.hmac_secret_file", path, reason);
        let secret = read_single_line(path).map_err(unusable)?;
        if !self.dev && !is_hmac_secret(secret.expose()) {
            return Err(unusable(format!("it must contain {HMAC_SECRET_ALLOWED}")));
        }
        self.token.hmac_secret = Some(secret);
        Ok(())
    }

    /// Reads the API keys, if they are in a file.
    pub fn read_api_keys(&mut self) -> Result<(), Problem> {
        let Some(path) = &self.api.keys_file else { return Ok(()) };
        let keys = read_text(path).and_then(|text| parse_api_keys(&text));
        self.api.keys.unnamed =
            keys.map_err(|reason| unusable_file("api.keys_file", path, reason))?;
        self.api
            .keys
            .duplicate_error()
            .map_or(Ok(()), |duplicate| Err(Problem::Conflict(duplicate)))
    }

    /// Reads the token keys that are in files.
    pub fn read_token_keys(&mut self) -> Result<(), Problem> {
        for key in &mut self.token.keys {
            let Some(path) = &key.file else { continue };
            let unusable =
                |reason| Problem::UnusableFile { key: "token.keys", path: path.clone(), reason };
            key.key = Some(SecretString::new(&read_text(path).map_err(unusable)?));
        }
        Ok(())
    }

    /// Reads the hook secrets that are in files.
    pub fn read_hook_secrets(&mut self) -> Result<(), Problem> {
        for hook in &mut self.hooks.0 {
            let Some(path) = &hook.secret_file else { continue };
            let unusable =
                |reason| Problem::UnusableFile { key: "hooks", path: path.clone(), reason };
            let secret = SecretString::new(&read_text(path).map_err(unusable)?);
            check_secret(&secret).map_err(unusable)?;
            hook.secret = Some(secret);
        }
        Ok(())
    }

    fn read_redis_password(&mut self) -> Result<(), Problem> {
        let redis = &mut self.ports.redis;
        let Some(path) = &redis.password_file else { return Ok(()) };
        let password = read_single_line(path)
            .map_err(|reason| unusable_file("redis.password_file", path, reason))?;
        redis.password = Some(password);
        redis.exposure_error(redis.listen.as_ref()).map_or(Ok(()), |it| Err(Problem::Conflict(it)))
    }

    fn read_outbox_database(&mut self) -> Result<(), Problem> {
        let Some(path) = &self.outbox.database_file else { return Ok(()) };
        let database = read_single_line(path);
        self.outbox.database =
            Some(database.map_err(|reason| unusable_file("outbox.database_file", path, reason))?);
        Ok(())
    }

    /// If a secret and its file come from different layers, keeps only the one from the higher layer. Within one layer,
    /// they are mutually exclusive.
    pub(super) fn resolve_secret_precedence(&mut self) {
        let Self { origins, token, api, outbox, ports, .. } = self;
        let (previous, file) = (&mut self.previous_secret, &mut self.previous_secret_file);
        keep_higher_layer(origins, "secret", &mut self.secret, &mut self.secret_file);
        keep_higher_layer(origins, "previous_secret", previous, file);
        keep_higher_layer(
            origins,
            "token.hmac_secret",
            &mut token.hmac_secret,
            &mut token.hmac_secret_file,
        );
        keep_higher_layer(origins, "api.keys", &mut api.keys.unnamed, &mut api.keys_file);
        keep_higher_layer(
            origins,
            "redis.password",
            &mut ports.redis.password,
            &mut ports.redis.password_file,
        );
        keep_higher_layer(
            origins,
            "outbox.database",
            &mut outbox.database,
            &mut outbox.database_file,
        );
    }
}

fn keep_higher_layer<T: Default>(
    origins: &BTreeMap<String, SettingOrigin>,
    key: &str,
    inline: &mut T,
    file: &mut Option<PathBuf>,
) {
    let layer = |key: &str| origins.get(key).map_or(0, SettingOrigin::layer);
    match layer(key).cmp(&layer(&format!("{key}_file"))) {
        Ordering::Greater => *file = None,
        Ordering::Less => *inline = T::default(),
        Ordering::Equal => {}
    }
}

fn unusable_file(key: &'static str, path: &Path, reason: String) -> Problem {
    mask_secret_path(Problem::UnusableFile { key, path: path.to_owned(), reason })
}

/// Masks the path in an error if it may be a secret that was passed instead of a file name.
fn mask_secret_path(problem: Problem) -> Problem {
    match problem {
        Problem::UnusableFile { key, path, .. } if may_be_secret(&path) => Problem::UnusableFile {
            key,
            path: MASK.into(),
            reason: "no file has this name; if it is the secret itself, put it into a file"
                .to_owned(),
        },
        problem => problem,
    }
}

/// Whether a path doesn't exist and has a component as long as a secret. A path with a short extension, or in an
/// existing directory, is more likely a typo.
fn may_be_secret(path: &Path) -> bool {
    let long = path.iter().any(|part| part.len() >= SECRET_LEN_MIN);
    let extension = path.extension().is_some_and(|extension| extension.len() <= EXTENSION_LEN_MAX);
    let mut dirs = path.ancestors().skip(1).filter(|dir| dir.file_name().is_some());
    long && !extension && !path.exists() && !dirs.any(Path::is_dir)
}

/// Reads a cluster secret if it is in a file, and validates it as the peer links will.
fn read_cluster_secret(
    [key, file_key]: [&'static str; 2],
    secret: &mut Option<SecretString>,
    file: Option<&Path>,
) -> Result<(), Problem> {
    if let Some(path) = file {
        *secret =
            Some(read_single_line(path).map_err(|reason| unusable_file(file_key, path, reason))?);
    }
    let checked = secret.as_ref().map(|secret| Secret::parse(secret.expose()));
    match (checked.transpose(), file) {
        (Ok(_), _) => Ok(()),
        (Err(error), Some(path)) => Err(unusable_file(file_key, path, error.to_string())),
        (Err(error), None) => Err(Problem::Conflict(format!("`{key}`: {error}"))),
    }
}

/// Reads a file with a single line. With several lines, the key would depend on the line endings.
fn read_single_line(path: &Path) -> Result<SecretString, String> {
    let secret = SecretString::new(&read_text(path)?);
    match secret.expose() {
        "" => Err("the file is empty".to_owned()),
        text if text.contains('\n') => {
            Err("it has several lines; the secret must be on one line".to_owned())
        }
        _ => Ok(secret),
    }
}

/// Parses a file with one API key per line. `#` starts a comment, on its own line or after a key.
fn parse_api_keys(text: &str) -> Result<Vec<SecretString>, String> {
    let mut keys = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let line = line.trim();
        let commented = line.split_once(char::is_whitespace);
        let commented = commented.filter(|(_, rest)| rest.trim_start().starts_with('#'));
        match commented.map_or(line, |(key, _)| key) {
            key if key.is_empty() || key.starts_with('#') => {}
            key if is_api_key(key) => keys.push(SecretString::new(key)),
            _ => return Err(format!("line {} must be {API_KEY_ALLOWED}", index + 1)),
        }
    }
    if keys.is_empty() { Err("it contains no key".to_owned()) } else { Ok(keys) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_passed_as_a_path_is_masked() {
        for secret in [
            "Nbr2/dHrV0xJ9pQm5sT8uWyZ1aB3cD4eF6gH7iK+LMo=",
            "/br2odHrV0xJ9pQm5sT8uWyZ1aB3cD4eF6gH7iK+LMo=",
            "fedcba98765432100123456789abcdef",
            "correct horse battery staple",
        ] {
            let message =
                unusable_file("secret_file", Path::new(secret), "No such file".to_owned());
            let message = message.to_string();
            assert!(message.starts_with("cannot use ********, which `secret_file` names: no file"));
            assert!(
                secret.split('/').all(|part| part.is_empty() || !message.contains(part)),
                "{message}"
            );
        }
        for path in [
            "/nonexistent/secret",
            "/etc/orbweb-of-the-shop/secret",
            "secret-of-the-shop.txt",
            "/etc/the-secret-of-the-shop",
        ] {
            let message = unusable_file("secret_file", Path::new(path), "No such file".to_owned());
            assert_eq!(
                message.to_string(),
                format!("cannot use {path}, which `secret_file` names: No such file")
            );
        }
    }
}
