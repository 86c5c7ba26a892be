//! Checks that the service user can access `data_dir`. Root can write everywhere, but the service usually doesn't run
//! as root. The user is inferred from the group of the configuration file, because no other group may read that file.
use std::fs::{Metadata, metadata, read_to_string};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::process::geteuid;

use super::Diagnosis;
use crate::cli::flags::ConfigFlag;
use orbweb_config::ProcessEnv;

const READ: u32 = 4;
const WRITE: u32 = 2;
const EXECUTE: u32 = 1;

/// A local user with its primary group.
#[derive(Debug, PartialEq, Eq)]
struct User {
    name: String,
    uid: u32,
    gid: u32,
}

/// Reports the first path in `data_dir` that the service user can't access. A missing directory is fine, because the
/// node creates it.
pub(super) fn check_data_dir(file: &ConfigFlag, env: &ProcessEnv) -> Option<Diagnosis> {
    let from_env = env.environment.get("ORBWEB_CONFIG").map(PathBuf::from);
    let config = file.config.clone().or(from_env).filter(|_| geteuid().is_root())?;
    let dir = file.load_without_secrets(env).ok()?.data_dir?;
    let group = metadata(config).ok()?.gid();
    let user = user_with_group(&read_to_string("/etc/passwd").ok()?, group)?;
    let (inaccessible, name) = (user.first_inaccessible(&dir).ok()??, &user.name);
    let description = format!(
        "`data_dir`: the service runs as {name}, who can't access {}",
        inaccessible.display()
    );
    Some(Diagnosis::new(description, format!("chown -R {name}: {}", dir.display())))
}

/// Returns the first non-root user with this primary group.
fn user_with_group(passwd: &str, group: u32) -> Option<User> {
    let user = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        let (uid, gid) = (fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?);
        Some(User { name, uid, gid })
    };
    passwd.lines().filter_map(user).find(|user| user.uid != 0 && user.gid == group)
}

impl User {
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
        let is_denied = |(path, permissions): &(PathBuf, u32)| {
            metadata(path).is_ok_and(|file_info| !self.has_access(&file_info, *permissions))
        };
        Ok(needed.into_iter().find(is_denied).map(|(path, _)| path))
    }

    /// Whether the user has these permissions. As in Unix, only the first matching class (owner, group, other) counts.
    fn has_access(&self, file_info: &Metadata, permissions: u32) -> bool {
        let shift = match (file_info.uid() == self.uid, file_info.gid() == self.gid) {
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
    use std::os::unix::fs::PermissionsExt as _;

    use tempfile::tempdir;

    use super::*;

    #[test]
    fn the_service_user_is_found_by_the_group_of_the_configuration_file() {
        let passwd =
            "root:x:0:0:root:/root:/bin/bash\nodd\norbweb:x:998:997::/nonexistent:/bin/false\n";
        let orbweb = User { name: "orbweb".to_owned(), uid: 998, gid: 997 };
        assert_eq!(user_with_group(passwd, 997), Some(orbweb));
        assert_eq!(user_with_group(passwd, 0), None, "the service may well be root");
    }

    #[test]
    fn a_directory_of_another_user_is_inaccessible_although_root_can_write_it() {
        let temp_dir = tempdir().expect("a temporary directory");
        let chmod = |path: &Path, mode| {
            set_permissions(path, Permissions::from_mode(mode)).expect("it is ours");
        };
        chmod(temp_dir.path(), 0o755);
        let dir = temp_dir.path().join("data");
        create_dir(&dir).expect("a writable directory");
        let owner = metadata(&dir).expect("it is there");
        let user = |uid| User { name: "a".to_owned(), uid, gid: owner.gid() + 1 };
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
