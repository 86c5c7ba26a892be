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

    /// The layout that has placed them.
    pub(crate) fn layout(&self) -> &ClusterLayout {
        &self.0.layout
    }

    /// The memory of its keys and arguments.
    pub(crate) fn size_bytes(&self) -> usize {
        let lengths = self
            .keys()
            .iter()
            .map(|key| key.name().len())
            .chain(self.0.argv.iter().map(Bytes::len));
        lengths.map(|len| len + size_of::<Bytes>()).sum()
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
