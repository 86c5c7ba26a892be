//! A script that was found, with its parsed arguments.
use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;

use super::{RemoteCall, ScriptCall, ScriptHash};
use orbweb_protocol::value::{ClusterLayout, ValueKey};

/// A script with its keys and arguments.
#[derive(Clone, Debug)]
pub(crate) struct PreparedScript(pub(super) Arc<ScriptCall>);

impl PreparedScript {
    /// The keys that it declares.
    pub(crate) fn keys(&self) -> &[ValueKey] {
        &self.0.keys
    }

    pub(crate) fn hash(&self) -> ScriptHash {
        self.0.script.hash
    }

    pub(crate) fn size_bytes(&self) -> usize {
        argument_bytes(self.keys(), &self.0.argv)
    }

    /// Places its keys with another layout.
    pub(super) fn place(&mut self, layout: Arc<ClusterLayout>) {
        let call = Arc::make_mut(&mut self.0);
        for key in &mut call.keys {
            *key = layout.current.place(key.clone());
        }
        call.layout = layout;
    }

    /// The call for the owner of its keys.
    pub(crate) fn to_call(&self, with_source: bool) -> RemoteCall {
        RemoteCall::new(&self.0, with_source)
    }

    /// The same in a transaction. Its source is included unless it is among those `sent` before it.
    pub(crate) fn to_remote(&self, sent: &mut HashSet<ScriptHash>) -> RemoteCall {
        self.to_call(sent.insert(self.0.script.hash))
    }
}

/// The memory of the keys and arguments of a script.
pub(super) fn argument_bytes(keys: &[ValueKey], argv: &[Bytes]) -> usize {
    let lengths = keys.iter().map(|key| key.name().len()).chain(argv.iter().map(Bytes::len));
    lengths.map(|len| len + size_of::<Bytes>()).sum()
}
