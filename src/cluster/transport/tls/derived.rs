//! Certificates that a node generates for itself from the cluster secret.
use std::sync::Arc;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ED25519, SanType, SerialNumber,
};
use rustls::RootCertStore;
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};

use super::keyring::{KeyringKeys, Leaf};
use super::{SERVER_NAME, TlsError, certified_key, first_eight_bytes};
use orbweb_protocol::ids::NodeId;
use orbweb_runtime::secret::Secret;

/// The bytes before the 32 bytes of the key in Ed25519's PKCS #8 form (RFC 8410, section 7).
const PKCS8_ED25519_PREFIX: [u8; 16] =
    [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// Generates one certificate for each accepted secret. There is at least one secret.
pub(super) fn generate<'a>(
    secrets: impl Iterator<Item = &'a Secret>,
    node: &NodeId,
) -> Result<KeyringKeys, TlsError> {
    let mut roots = RootCertStore::empty();
    let leaves = secrets.map(|secret| derived_leaf(secret, node, &mut roots));
    let leaves = leaves.collect::<Result<_, _>>()?;
    Ok(KeyringKeys { leaves, roots: Arc::new(roots), ..KeyringKeys::empty() })
}

/// Generates a certificate for a new key, signed by the CA that is derived from the secret. The cluster name is not an
/// input: the link handshake detects a wrong name, and can report both names.
fn derived_leaf(
    secret: &Secret,
    node: &NodeId,
    roots: &mut RootCertStore,
) -> Result<Leaf, TlsError> {
    let id = u64::from_le_bytes(first_eight_bytes(&secret.derive("key id", &[])));
    let seed = secret.derive("certificate authority", &[]);
    let ca_key = KeyPair::try_from([&PKCS8_ED25519_PREFIX[..], &seed].concat())?;
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    ca.serial_number = Some(SerialNumber::from(1));
    ca.distinguished_name = DistinguishedName::new();
    ca.distinguished_name.push(DnType::CommonName, format!("orbweb {id:016x}"));
    let mut own_root = RootCertStore::empty();
    own_root.add(ca.self_signed(&ca_key)?.der().clone())?;
    let issuer = own_root.subjects().first().map(|subject| subject.as_ref().to_vec());
    roots.extend(own_root.roots);

    let mut params =
        CertificateParams::new(vec![SERVER_NAME.to_owned(), format!("*.{SERVER_NAME}")])?;
    let uri = format!("orbweb:{}/{}", node.name, node.incarnation);
    params.subject_alt_names.push(SanType::URI(uri.try_into()?));
    // This gives all certificates the same length. A serial number derived from the key would be a byte shorter once in
    // 256 times.
    let serial = [&[1][..], &node.incarnation.0.to_be_bytes()].concat();
    params.serial_number = Some(SerialNumber::from(serial));
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, node.name.as_str());
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let leaf_key = KeyPair::generate_for(&PKCS_ED25519)?;
    let leaf = params.signed_by(&leaf_key, &Issuer::new(ca, ca_key))?;
    let private_key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(leaf_key.serialize_der()));
    Ok(Leaf {
        key: certified_key(vec![leaf.der().clone()], private_key)?,
        server_name: format!("{id:016x}.{SERVER_NAME}"),
        issuer: issuer.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::CertIdentity;
    use super::*;
    use orbweb_protocol::ids::Incarnation;

    fn node(name: &str) -> NodeId {
        NodeId { name: name.parse().unwrap(), incarnation: Incarnation(5 << 100) }
    }

    #[test]
    fn a_derived_certificate_names_its_node() {
        let mut roots = RootCertStore::empty();
        let leaf = derived_leaf(&Secret::generate(), &node("a"), &mut roots).unwrap();
        let identity = CertIdentity::from_certificate(&leaf.key.cert[0]).unwrap();
        assert!(identity.matches(&node("a")) && !identity.matches(&node("b")));
        assert_eq!(identity.incarnation, Some(Incarnation(5 << 100)));
    }

    #[test]
    fn derived_certificates_have_the_same_length_for_all_keys() {
        let secret = Secret::generate();
        let leaf = |_| derived_leaf(&secret, &node("a"), &mut RootCertStore::empty()).unwrap();
        let lengths: BTreeSet<usize> =
            (0..1_500).map(leaf).map(|leaf| leaf.key.cert[0].len()).collect();
        assert_eq!(lengths.len(), 1, "{lengths:?}");
    }

    #[test]
    fn the_secret_determines_the_ca() {
        let secret = Secret::generate();
        let issuer = |secret: &Secret| {
            derived_leaf(secret, &node("a"), &mut RootCertStore::empty()).unwrap().issuer
        };
        assert_eq!(issuer(&secret), issuer(&secret));
        assert_ne!(issuer(&secret), issuer(&Secret::generate()));
    }
}
