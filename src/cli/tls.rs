//! The TLS certificate verification that commands use when they connect to a node.
use ureq::tls::{RootCerts, TlsConfig};

use orbweb_runtime::root_cas::tls_builder;
pub(super) use orbweb_runtime::root_cas::{explain_error, system_tls_config};

/// Accepts any certificate. For the local node, whose certificate is for its public name and not for this address. The
/// requests don't leave the machine.
pub(super) fn accept_any() -> TlsConfig {
    tls_builder().disable_verification(true).build()
}

/// Accepts no certificate. For a plain HTTP address: if it redirects to an HTTPS address, the user must specify that
/// one.
pub(super) fn reject_all() -> TlsConfig {
    tls_builder().root_certs(RootCerts::new_with_certs(&[])).build()
}
