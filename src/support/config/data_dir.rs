//! The default of `data_dir`, and its keyword `none`. Nothing here touches a disk.
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use super::{Config, PortAddress, ProcessEnv};

/// The value of `data_dir` for a node that keeps nothing on disk.
pub(super) const NONE: &str = "none";
/// systemd sets this variable for `StateDirectory=`, and so does the image. Unlike `ORBWEB_DATA_DIR`, it doesn't
/// override the configuration file.
const STATE_DIRECTORY: &str = "STATE_DIRECTORY";
/// Has the directories of all nodes that are started in one working directory.
const LOCAL_PARENT: &str = "orbweb-data";

impl Config {
    /// Turns `none` into no directory, and an unset `data_dir` into its default.
    pub(super) fn resolve_data_dir(&mut self, process_env: Option<&ProcessEnv>) {
        if self.origins.contains_key("data_dir") {
            self.data_dir.take_if(|path| path.as_os_str() == NONE);
        } else if let Some(process_env) = process_env
            && !self.dev
        {
            self.data_dir = state_directory(process_env).or_else(|| Some(self.local_data_dir()));
        }
    }

    /// Whether `data_dir` is the default below the working directory, which other nodes may share.
    pub fn has_local_data_dir(&self) -> bool {
        let is_local = self.data_dir.as_ref().is_some_and(|path| path.starts_with(LOCAL_PARENT));
        is_local && !self.origins.contains_key("data_dir")
    }

    /// The directory that this node would have below the working directory if it had no `name`. `None` if all its ports
    /// are 0. It doesn't depend on the host name or on the machine's addresses, which may change.
    pub fn data_dir_of_port(&self) -> Option<PathBuf> {
        let for_processes = self.ports.enabled().filter_map(|(_, address)| match address {
            PortAddress::Tcp(address) => Some(*address),
            PortAddress::Unix(_) => None,
        });
        let own = [Some(self.listen), self.admin_listen, self.mesh_listen.map(|mesh| mesh.0)];
        let mut addresses = own.into_iter().flatten().chain(for_processes);

        let name = match addresses.find(|address| address.port() != 0)? {
            // Nodes at 127.0.0.2, 127.0.0.3 and so on may have the same port.
            SocketAddr::V4(it) if it.ip().is_loopback() && *it.ip() != Ipv4Addr::LOCALHOST => {
                format!("port-{}-{}", it.port(), it.ip())
            }
            address => format!("port-{}", address.port()),
        };
        Some(Path::new(LOCAL_PARENT).join(name))
    }

    fn local_data_dir(&self) -> PathBuf {
        let parent = Path::new(LOCAL_PARENT);
        match self.name.as_str() {
            _ if !self.origins.contains_key("name") => {
                self.data_dir_of_port().unwrap_or_else(|| parent.join("port-0"))
            }
            name @ ("." | "..") => parent.join(format!("name{name}")),
            name => parent.join(name),
        }
    }
}

/// systemd separates several directories with colons.
fn state_directory(process_env: &ProcessEnv) -> Option<PathBuf> {
    let mut directories = process_env.variable(STATE_DIRECTORY)?.split(':');
    directories.find(|directory| !directory.is_empty()).map(PathBuf::from)
}
