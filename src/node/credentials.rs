//! Reads the secrets and certificates with which the node authenticates to its peers.
use std::path::Path;

use anyhow::Context as _;

use orbweb_config::{Config, LinkTls};
use orbweb_runtime::files;
use orbweb_transport::{NodeCredentials, OperatorPem, Secret};

/// The maximum size of a certificate file in bytes. A system's bundle of root CAs takes about a quarter of it.
pub(super) const FILE_BYTES_MAX: u64 = 1 << 20;

pub(super) fn load_credentials(config: &Config) -> anyhow::Result<NodeCredentials> {
    let secret = config
        .secret
        .as_ref()
        .context("`secret`: required for links to peers; generate one with `orbweb secret`")?;
    let previous = config.previous_secret.as_ref();
    let secret = Secret::parse(secret.expose()).context("`secret`")?;
    Ok(NodeCredentials {
        previous_secret: previous
            .map(|secret| Secret::parse(secret.expose()).context("`previous_secret`"))
            .transpose()?,
        operator: read_certificates(&config.tls, read)?,
        accepts_derived: config.tls.accept_derived,
        ..NodeCredentials::new(secret)
    })
}

/// Reads each certificate file with `read`. Returns `None` if the certificates are derived from the secret.
pub(super) fn read_certificates(
    tls: &LinkTls,
    read: fn(&Path) -> anyhow::Result<Vec<u8>>,
) -> anyhow::Result<Option<OperatorPem>> {
    let (Some(ca), Some(cert), Some(key)) = (&tls.ca, &tls.cert, &tls.key) else {
        return Ok(None);
    };
    let read = |key: &str, path: &Path| {
        read(path).with_context(|| format!("`{key}`: cannot read {}", path.display()))
    };
    Ok(Some(OperatorPem {
        ca: read("tls.ca", ca)?,
        cert: read("tls.cert", cert)?,
        key: read("tls.key", key)?,
    }))
}

pub(super) fn read(path: &Path) -> anyhow::Result<Vec<u8>> {
    Ok(files::read(path, FILE_BYTES_MAX)?)
}
