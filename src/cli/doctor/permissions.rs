//! Checks that the service user can access `data_dir` and the key files. Root can access everything, but the service
//! usually doesn't run as root. The user is inferred from the group of the configuration file, because no other group
//! may read that file.
use std::fs::{Metadata, metadata, read_to_string};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

use super::Diagnosis;
use crate::cli::flags::ConfigFlag;
use orbweb_config::{Config, ProcessEnv};

const READ: u32 = 4;
const WRITE: u32 = 2;
const EXECUTE: u32 = 1;

/// A local user with its groups.
#[derive(Debug, PartialEq, Eq)]
struct User {
    name: String,
    uid: u32,
    gid: u32,
    /// Such as Debian's `ssl-cert`, which may read private keys.
    supplementary_gids: Vec<u32>,
}

/// Reports the first path in `data_dir` that the service user can't access. A missing directory is fine, because the
/// node creates it.
pub(super) fn check_data_dir(file: &ConfigFlag, env: &ProcessEnv) -> Option<Diagnosis> {
    let user = service_user(file.config.as_deref(), env)?;
    let config = file.load_without_secrets(env).ok()?;
    if config.has_local_data_dir() {
        // The service has another default, which systemd gives to its user.
        return None;
    }
    let dir = config.data_dir?;
    let (inaccessible, name) = (user.first_inaccessible(&dir).ok()??, &user.name);
    let description = format!(
        "`data_dir`: the service runs as {name}, who can't access {}",
        inaccessible.display()
    );
    Some(Diagnosis::new(description, format!("chown -R {name}: {}", dir.display())))
}

/// Returns a warning for each key, certificate or secret that the service user can't read. `file` is the configuration
/// file, if the command line names one.
pub(in crate::cli) fn check_key_files(
    file: Option<&Path>,
    config: &Config,
    env: &ProcessEnv,
) -> Vec<String> {
    service_user(file, env).map(|user| user.key_file_warnings(config)).unwrap_or_default()
}

/// The files that a node reads, each with its setting or table.
fn key_files(config: &Config) -> Vec<(&'static str, &Path)> {
    let mut files = vec![
        ("secret_file", &config.secret_file),
        ("previous_secret_file", &config.previous_secret_file),
        ("tls.ca", &config.tls.ca),
        ("tls.cert", &config.tls.cert),
        ("tls.key", &config.tls.key),
        ("client.tls.cert", &config.client.tls.cert),
        ("client.tls.key", &config.client.tls.key),
        ("token.hmac_secret_file", &config.token.hmac_secret_file),
        ("api.keys_file", &config.api.keys_file),
        ("redis.password_file", &config.ports.redis.password_file),
        ("redis.tls.cert", &config.ports.redis.tls.cert),
        ("redis.tls.key", &config.ports.redis.tls.key),
        ("gatewayworker.tls.cert", &config.gatewayworker.tls.cert),
        ("gatewayworker.tls.key", &config.gatewayworker.tls.key),
        ("outbox.database_file", &config.outbox.database_file),
        ("outbox.ca", &config.outbox.ca),
    ];
    files.extend(config.token.keys.iter().map(|key| ("token.keys", &key.file)));
    files.extend(config.hooks.0.iter().map(|hook| ("hooks", &hook.secret_file)));
    for listener in &config.gatewayworker.listeners.0 {
        files.push(("gatewayworker.listeners", &listener.tls.cert));
        files.push(("gatewayworker.listeners", &listener.tls.key));
    }

    files.into_iter().filter_map(|(key, path)| Some((key, path.as_deref()?))).collect()
}

/// `None` unless root runs the command: other users find out by opening the files.
fn service_user(file: Option<&Path>, env: &ProcessEnv) -> Option<User> {
    if !geteuid().is_root() {
        return None;
    }

    let from_env = env.environment.get("ORBWEB_CONFIG").map(Path::new);
    let group = metadata(file.or(from_env)?).ok()?.gid();
    let mut user = user_with_group(&read_to_string("/etc/passwd").ok()?, group)?;
    user.join_groups(&read_to_string("/etc/group").unwrap_or_default());
    Some(user)
}

/// Returns the first non-root user with this primary group.
fn user_with_group(passwd: &str, group: u32) -> Option<User> {
    let user = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        let (uid, gid) = (fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?);
        Some(User { name, uid, gid, supplementary_gids: Vec::new() })
    };
    passwd.lines().filter_map(user).find(|user| user.uid != 0 && user.gid == group)
}

impl User {
    /// Adds the groups that list the user as a member, from the text of `/etc/group`.
    fn join_groups(&mut self, groups: &str) {
        for line in groups.lines() {
            let fields: Vec<&str> = line.split(':').collect();
            if let [_, _, gid, members] = fields[..]
                && members.split(',').any(|member| member == self.name)
            {
                self.supplementary_gids.extend(gid.parse::<u32>().ok());
            }
        }
    }

    fn key_file_warnings(&self, config: &Config) -> Vec<String> {
        let mut warnings = Vec::new();
        for (key, file) in key_files(config) {
            if let Some(denied) = self.first_unreadable(file) {
                warnings.push(format!(
                    "`{key}`: the service runs as {}, who can't read {}: give that user access to {}",
                    self.name,
                    file.display(),
                    denied.display()
                ));
            }
        }
        warnings
    }

    /// Returns the directory that keeps the user from reading a file, or the file itself. A symbolic link, as certbot
    /// creates them, needs the directories of its target, too.
    fn first_unreadable(&self, file: &Path) -> Option<PathBuf> {
        let link = std::path::absolute(file).ok()?;
        let target = file.canonicalize().ok()?;

        let dirs = link.ancestors().skip(1).chain(target.ancestors().skip(1));
        let mut needed: Vec<_> = dirs.map(|dir| (dir.to_owned(), EXECUTE)).collect();
        needed.push((target, READ));
        self.first_denied(needed)
    }

    /// Returns the first directory or file for which the user is missing a permission that a node needs.
    fn first_inaccessible(&self, dir: &Path) -> io::Result<Option<PathBuf>> {
        let dir = std::path::absolute(dir)?;
        let mut needed: Vec<(PathBuf, u32)> =
            dir.ancestors().skip(1).map(|ancestor| (ancestor.to_owned(), EXECUTE)).collect();
        needed.reverse();
        needed.push((dir.clone(), READ | WRITE | EXECUTE));
        for entry in dir.read_dir()? {
            needed.push((entry?.path(), READ | WRITE));
        }
        Ok(self.first_denied(needed))
    }

    fn first_denied(&self, needed: Vec<(PathBuf, u32)>) -> Option<PathBuf> {
        let is_denied = |(path, permissions): &(PathBuf, u32)| {
            metadata(path).is_ok_and(|file_info| !self.has_access(&file_info, *permissions))
        };
        needed.into_iter().find(is_denied).map(|(path, _)| path)
    }

    /// Whether the user has these permissions. As in Unix, only the first matching class (owner, group, other) counts.
    fn has_access(&self, file_info: &Metadata, permissions: u32) -> bool {
        let gid = file_info.gid();
        let is_member = gid == self.gid || self.supplementary_gids.contains(&gid);
        let shift = match (file_info.uid() == self.uid, is_member) {
            (true, _) => 6,
            (false, true) => 3,
            (false, false) => 0,
        };
        file_info.mode() >> shift & permissions == permissions
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{Permissions, create_dir, set_permissions, write};
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use tempfile::tempdir;

    use super::*;

    fn chmod(path: &Path, mode: u32) {
        set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
    }

    #[test]
    fn the_warning_of_an_unreadable_key_names_the_path_that_denies_access() {
        let temp_dir = tempdir().expect("a temporary directory");
        let [archive, key, link] =
            ["archive", "archive/key.pem", "live.pem"].map(|name| temp_dir.path().join(name));
        create_dir(&archive).expect("a writable directory");
        write(&key, "").expect("a writable directory");
        symlink(&key, &link).expect("a writable directory");
        chmod(temp_dir.path(), 0o755);
        chmod(&key, 0o640);

        let mut config = Config::default();
        config.client.tls.key = Some(link);
        let owner = metadata(&key).expect("it is there");
        let mut user = User {
            name: "a".to_owned(),
            uid: owner.uid() + 1,
            gid: owner.gid() + 1,
            supplementary_gids: Vec::new(),
        };

        for (mode, denied) in [(0o700, "/archive"), (0o755, "/archive/key.pem")] {
            chmod(&archive, mode);
            let warning = user.key_file_warnings(&config).concat();
            assert!(
                warning.starts_with("`client.tls.key`") && warning.ends_with(denied),
                "{warning}"
            );
        }

        user.join_groups(&format!("ssl-cert:x:{}:b,a\n", owner.gid()));
        assert!(user.key_file_warnings(&config).is_empty());
    }

    #[test]
    fn the_service_user_is_found_by_the_group_of_the_configuration_file() {
        let passwd =
            "root:x:0:0:root:/root:/bin/bash\nodd\norbweb:x:998:997::/nonexistent:/bin/false\n";
        let orbweb =
            User { name: "orbweb".to_owned(), uid: 998, gid: 997, supplementary_gids: Vec::new() };
        assert_eq!(user_with_group(passwd, 997), Some(orbweb));
        assert_eq!(user_with_group(passwd, 0), None, "the service may well be root");
    }

    #[test]
    fn a_directory_of_another_user_is_inaccessible_although_root_can_write_it() {
        let temp_dir = tempdir().expect("a temporary directory");
        chmod(temp_dir.path(), 0o755);
        let dir = temp_dir.path().join("data");
        create_dir(&dir).expect("a writable directory");
        let owner = metadata(&dir).expect("it is there");
        let user = |uid| User {
            name: "a".to_owned(),
            uid,
            gid: owner.gid() + 1,
            supplementary_gids: Vec::new(),
        };
        let (own, other) = (user(owner.uid()), user(owner.uid() + 1));
        let inaccessible_for =
            |user: &User| user.first_inaccessible(&dir).expect("it can be listed");
        assert_eq!([inaccessible_for(&own), inaccessible_for(&other)], [None, Some(dir.clone())]);
        chmod(&dir, 0o777);
        assert_eq!(inaccessible_for(&other), None);
        let lock = dir.join("lock");
        write(&lock, "").expect("a writable directory");
        chmod(&lock, 0o600);
        assert_eq!([inaccessible_for(&own), inaccessible_for(&other)], [None, Some(lock)]);
    }
}
