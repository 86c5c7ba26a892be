//! The certificates that a command accepts from a node that speaks TLS.
use ureq::tls::{RootCerts, TlsConfig};

use crate::root_cas::tls_builder;
pub(super) use crate::root_cas::{explain_error, system_tls_config};

/// Any certificate. For the node on this machine, which has one for the name by which clients know it, and not for
/// this address. A command's words to it don't leave the machine.
pub(super) fn accept_any() -> TlsConfig {
    tls_builder().disable_verification(true).build()
}

/// None. For an address without TLS: if it leads on to one with TLS, that one must be named.
pub(super) fn reject_all() -> TlsConfig {
    tls_builder().root_certs(RootCerts::new_with_certs(&[])).build()
}
