//! Mutual challenge-response authentication, which is all that a liveness connection carries: a nonce, then each node's
//! id with an HMAC proof that it knows the cluster secret. A proof covers both nonces, both nodes, the sender's role,
//! and the purpose. So it can't be replayed, used elsewhere, or reflected. An unauthenticated client learns nothing
//! about this node.
//!
//! ```text
//! acceptor → dialler   magic, nonce
//! dialler → acceptor   purpose, nonce, expected node, own node, proofs
//! acceptor → dialler   purpose, own node, proofs
//! ```
use std::io;

use bytes::Bytes;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use crate::identity::{ProofKeys, Role};
use orbweb_protocol::ids::{Incarnation, NODE_NAME_BYTES_MAX, NodeId};
use orbweb_protocol::link::PROOFS_MAX;

/// The first bytes that a node sends, to distinguish it from other programs. The last byte is the version.
const MAGIC: [u8; 8] = *b"lifelin\x01";
const NONCE_BYTES: usize = 32;
/// HMAC-SHA256.
pub(super) const PROOF_BYTES: usize = 32;

type Nonce = [u8; NONCE_BYTES];

/// The purpose of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Purpose {
    /// A liveness connection that stays open: its close is a hint that the peer has died.
    Liveness,
    /// A probe of which node listens on the port: its close means nothing.
    Probe,
    /// A connection that becomes a [`DirectLink`](crate::DirectLink).
    DirectLink,
}

/// Why authentication failed.
#[derive(Debug, Error)]
pub enum AuthError {
    /// The connection closed during authentication.
    #[error("the connection closed during authentication: {0}")]
    Io(#[from] io::Error),
    /// The peer violated the protocol.
    #[error("not an Orbweb node, or one of an incompatible version")]
    Malformed,
    /// The peer's proofs weren't made with a secret that this node accepts.
    #[error("the peer's proof of the cluster secret is invalid")]
    InvalidProof,
}

/// A dialler that has authenticated to an acceptor.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthenticatedDialler {
    /// The node that dials.
    pub node: NodeId,
    /// The node that it expects to reach.
    pub expected: NodeId,
    /// The purpose that it requests.
    pub purpose: Purpose,
}

/// The nonces of a connection. Both nodes know them, and neither can make the pair repeat.
struct AuthSession {
    challenge: Nonce,
    nonce: Nonce,
}

impl AuthSession {
    /// Returns the bytes that a node's proof covers, in addition to its own id. Every part has a fixed or prefixed
    /// length.
    fn transcript(&self, role: Role, purpose: Purpose, other: &NodeId) -> Vec<u8> {
        let label = role.label();
        let mut transcript = vec![label.len() as u8];
        transcript.extend_from_slice(label);
        transcript.push(purpose.to_byte());
        transcript.extend_from_slice(&self.challenge);
        transcript.extend_from_slice(&self.nonce);
        put_node(&mut transcript, other);
        transcript
    }
}

/// The dialler's half of the exchange: authenticates as `local_node`. Returns the acceptor's id and the purpose that it
/// accepted.
pub async fn authenticate_as_dialler<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    keys: &ProofKeys,
    local_node: &NodeId,
    expected: &NodeId,
    purpose: Purpose,
) -> Result<(NodeId, Purpose), AuthError> {
    let mut magic = [0; MAGIC.len()];
    stream.read_exact(&mut magic).await?;
    if magic != MAGIC {
        return Err(AuthError::Malformed);
    }
    let mut session = AuthSession { challenge: [0; NONCE_BYTES], nonce: rand::random() };
    stream.read_exact(&mut session.challenge).await?;

    let mut request = vec![purpose.to_byte()];
    request.extend_from_slice(&session.nonce);
    put_node(&mut request, expected);
    put_node(&mut request, local_node);
    put_proofs(
        &mut request,
        keys.prove(&session.transcript(Role::Dialler, purpose, expected), local_node),
    );
    stream.write_all(&request).await?;

    let purpose = read_purpose(stream).await?;
    let node = read_node(stream).await?;
    let proofs = read_proofs(stream).await?;
    let transcript = session.transcript(Role::Acceptor, purpose, local_node);
    if !keys.verify(&transcript, &node, &proofs) {
        return Err(AuthError::InvalidProof);
    }
    Ok((node, purpose))
}

/// The acceptor's half of the exchange: authenticates the dialler, calls `decide` for the purpose of the connection,
/// and then authenticates as `local_node`.
pub async fn authenticate_as_acceptor<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    keys: &ProofKeys,
    local_node: &NodeId,
    decide: impl FnOnce(&AuthenticatedDialler) -> Purpose,
) -> Result<(AuthenticatedDialler, Purpose), AuthError> {
    let challenge: Nonce = rand::random();
    stream.write_all(&[&MAGIC[..], &challenge].concat()).await?;

    let purpose = read_purpose(stream).await?;
    let mut session = AuthSession { challenge, nonce: [0; NONCE_BYTES] };
    stream.read_exact(&mut session.nonce).await?;
    let expected = read_node(stream).await?;
    let node = read_node(stream).await?;
    let proofs = read_proofs(stream).await?;
    if !keys.verify(&session.transcript(Role::Dialler, purpose, &expected), &node, &proofs) {
        return Err(AuthError::InvalidProof);
    }

    let dialler = AuthenticatedDialler { node, expected, purpose };
    let purpose = decide(&dialler);
    let mut response = vec![purpose.to_byte()];
    put_node(&mut response, local_node);
    let transcript = session.transcript(Role::Acceptor, purpose, &dialler.node);
    put_proofs(&mut response, keys.prove(&transcript, local_node));
    stream.write_all(&response).await?;
    Ok((dialler, purpose))
}

impl Purpose {
    fn to_byte(self) -> u8 {
        match self {
            Self::Liveness => 1,
            Self::Probe => 2,
            Self::DirectLink => 3,
        }
    }
}

async fn read_purpose(stream: &mut (impl AsyncRead + Unpin)) -> Result<Purpose, AuthError> {
    match stream.read_u8().await? {
        1 => Ok(Purpose::Liveness),
        2 => Ok(Purpose::Probe),
        3 => Ok(Purpose::DirectLink),
        _ => Err(AuthError::Malformed),
    }
}

fn put_node(bytes: &mut Vec<u8>, node: &NodeId) {
    let name = node.name.as_str().as_bytes();
    bytes.extend_from_slice(&node.incarnation.0.to_le_bytes());
    bytes.push(name.len() as u8); // at most NODE_NAME_BYTES_MAX
    bytes.extend_from_slice(name);
}

async fn read_node(stream: &mut (impl AsyncRead + Unpin)) -> Result<NodeId, AuthError> {
    let incarnation = Incarnation(stream.read_u128_le().await?);
    let mut name = [0; NODE_NAME_BYTES_MAX];
    let length = usize::from(stream.read_u8().await?);
    let name = name.get_mut(..length).ok_or(AuthError::Malformed)?;
    stream.read_exact(name).await?;
    let name = std::str::from_utf8(name).map_err(|_| AuthError::Malformed)?;
    Ok(NodeId { name: name.parse().map_err(|_| AuthError::Malformed)?, incarnation })
}

fn put_proofs(bytes: &mut Vec<u8>, proofs: Vec<Bytes>) {
    bytes.push(proofs.len() as u8); // one for each secret
    for proof in &proofs {
        bytes.extend_from_slice(proof);
    }
}

async fn read_proofs(stream: &mut (impl AsyncRead + Unpin)) -> Result<Vec<Bytes>, AuthError> {
    let count = usize::from(stream.read_u8().await?);
    if count > PROOFS_MAX {
        return Err(AuthError::Malformed);
    }
    let mut proofs = vec![0; count * PROOF_BYTES];
    stream.read_exact(&mut proofs).await?;
    Ok(proofs.chunks(PROOF_BYTES).map(Bytes::copy_from_slice).collect())
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};

    use super::*;
    use crate::{NodeCredentials, Secret};

    fn node(name: &str, incarnation: u128) -> NodeId {
        NodeId { name: name.parse().unwrap(), incarnation: Incarnation(incarnation) }
    }

    fn keys(secret: &Secret) -> ProofKeys {
        ProofKeys::new(&NodeCredentials::new(secret.clone()), "lifeline proof", "test")
    }

    /// Runs the exchange between `a` and `b`, each with its own keys.
    async fn authenticate(
        a: &ProofKeys,
        b: &ProofKeys,
    ) -> (Result<(NodeId, Purpose), AuthError>, Result<(AuthenticatedDialler, Purpose), AuthError>)
    {
        let (mut one, mut other): (DuplexStream, DuplexStream) = duplex(64);
        let dialler = async move {
            authenticate_as_dialler(&mut one, a, &node("a", 1), &node("b", 2), Purpose::Liveness)
                .await
        };
        let acceptor = async move {
            authenticate_as_acceptor(&mut other, b, &node("b", 3), |_| Purpose::Probe).await
        };
        tokio::join!(dialler, acceptor)
    }

    #[tokio::test]
    async fn both_nodes_learn_the_id_and_purpose_of_the_other() {
        let keys = keys(&Secret::generate());
        let (result, dialler) = authenticate(&keys, &keys).await;
        assert_eq!(result.unwrap(), (node("b", 3), Purpose::Probe));
        let (node_a, expected) = (node("a", 1), node("b", 2));
        let dialler_a = AuthenticatedDialler { node: node_a, expected, purpose: Purpose::Liveness };
        assert_eq!(dialler.unwrap(), (dialler_a, Purpose::Probe));
    }

    #[tokio::test]
    async fn a_different_secret_fails_authentication() {
        let (a, b) = (keys(&Secret::generate()), keys(&Secret::generate()));
        let (result, dialler) = authenticate(&a, &b).await;
        assert!(matches!(result, Err(AuthError::Io(_))), "the acceptor sent no proof");
        assert!(matches!(dialler, Err(AuthError::InvalidProof)));
    }

    #[tokio::test]
    async fn the_previous_secret_authenticates_during_a_rotation() {
        let (old, new) = (Secret::generate(), Secret::generate());
        let both = NodeCredentials {
            previous_secret: Some(old.clone()),
            ..NodeCredentials::new(new.clone())
        };
        let both = ProofKeys::new(&both, "lifeline proof", "test");
        for one in [keys(&old), keys(&new)] {
            assert!(
                authenticate(&one, &both).await.0.is_ok()
                    && authenticate(&both, &one).await.1.is_ok()
            );
        }
        assert!(authenticate(&keys(&old), &keys(&new)).await.1.is_err());
    }

    #[tokio::test]
    async fn a_replayed_proof_is_rejected() {
        let keys = keys(&Secret::generate());
        let session = |nonce| AuthSession { challenge: [1; NONCE_BYTES], nonce };
        let (a, b) = (node("a", 1), node("b", 2));
        let transcript = session([2; NONCE_BYTES]).transcript(Role::Dialler, Purpose::Liveness, &b);
        let proofs = keys.prove(&transcript, &a);
        assert!(keys.verify(&transcript, &a, &proofs));
        for (nonce, role, purpose, other, own) in [
            ([3; NONCE_BYTES], Role::Dialler, Purpose::Liveness, &b, &a),
            ([2; NONCE_BYTES], Role::Acceptor, Purpose::Liveness, &b, &a),
            ([2; NONCE_BYTES], Role::Dialler, Purpose::Probe, &b, &a),
            ([2; NONCE_BYTES], Role::Dialler, Purpose::Liveness, &node("c", 2), &a),
            ([2; NONCE_BYTES], Role::Dialler, Purpose::Liveness, &b, &b),
        ] {
            let transcript = session(nonce).transcript(role, purpose, other);
            assert!(!keys.verify(&transcript, own, &proofs), "{role:?} {purpose:?} {other} {own}");
        }
    }

    /// Released versions derive the same keys and sign the same bytes.
    #[test]
    fn proofs_are_compatible_with_released_versions() {
        let secret = Secret::parse("AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=").unwrap();
        let session = AuthSession { challenge: [1; NONCE_BYTES], nonce: [2; NONCE_BYTES] };
        let transcript = session.transcript(Role::Dialler, Purpose::Liveness, &node("b", 2));
        let proofs = keys(&secret).prove(&transcript, &node("a", 1));
        let first = u64::from_be_bytes(proofs[0][..8].try_into().unwrap());
        assert_eq!((proofs.len(), first), (1, 0xe200_b9df_92b0_b425));
    }

    #[tokio::test]
    async fn malformed_input_is_rejected_without_reading_further() {
        let keys = keys(&Secret::generate());
        for input in [
            [&[0_u8][..], &[0; 99]].concat(),
            // A name of 65 bytes.
            [&[1_u8][..], &[7; NONCE_BYTES], &[0; 16], &[65], &[b'x'; 65]].concat(),
        ] {
            let (mut one, mut other) = duplex(1024);
            one.write_all(&input).await.unwrap();
            let result =
                authenticate_as_acceptor(&mut other, &keys, &node("b", 2), |_| Purpose::Liveness)
                    .await;
            assert!(matches!(result, Err(AuthError::Malformed)));
        }
        let (mut one, mut other) = duplex(1024);
        one.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        let result = authenticate_as_dialler(
            &mut other,
            &keys,
            &node("a", 1),
            &node("b", 2),
            Purpose::Liveness,
        )
        .await;
        assert!(matches!(result, Err(AuthError::Malformed)));
    }
}
