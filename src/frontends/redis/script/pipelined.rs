//! The consecutive scripts of one client on one slot. They go to the owner together, and run in order.
use std::collections::VecDeque;

use super::{PreparedScript, ScriptOutcome, Scripts};
use crate::errors::is_layout_changed;
use crate::remote::{BATCH_LEN_MAX, RemoteReply};
use crate::values::{WatchedKeys, is_one_slot};
use orbweb_client::store::Store;

/// The memory that a connection may use for them. A larger script runs alone, and is accounted for.
const BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Default)]
pub(crate) struct PipelinedScripts {
    scripts: VecDeque<PreparedScript>,
    bytes: usize,
}

impl PipelinedScripts {
    pub(crate) fn is_empty(&self) -> bool {
        self.scripts.is_empty()
    }

    /// Returns false if the script can't join the others.
    pub(crate) fn try_push(&mut self, script: PreparedScript, store: &Store) -> bool {
        let first = self.scripts.front().unwrap_or(&script);
        let bytes = self.bytes + script.size_bytes();
        let can_join = !script.keys().is_empty()
            && self.scripts.len() < BATCH_LEN_MAX
            && bytes <= BYTES_MAX
            && script.layout().version == first.layout().version
            && script.keys()[0].group() == first.keys()[0].group()
            && is_one_slot(store, script.keys().iter().chain(&first.keys()[..1]));

        if can_join {
            self.bytes = bytes;
            self.scripts.push_back(script);
        }
        can_join
    }

    /// Runs the first scripts, and at least one.
    pub(crate) async fn run_next(&mut self, runner: &Scripts) -> Vec<ScriptOutcome> {
        let key = &self.scripts[0].keys()[0];
        let replies = runner.batcher.run(&runner.store, key, self.scripts.clone().into()).await;

        let mut outcomes = Vec::with_capacity(replies.len());
        for (script, reply) in self.scripts.drain(..replies.len()).zip(replies) {
            self.bytes -= script.size_bytes();
            let outcome = match reply {
                RemoteReply::Script(effects) => {
                    runner.finish(Some(effects), &mut WatchedKeys::new()).await
                }
                RemoteReply::Failed(error) if !is_layout_changed(&error) => {
                    Err(runner.record_failure(Some(script.0.script.hash), error))
                }
                // It needs another slot. No later script has run.
                _ => Box::pin(runner.run_prepared(script, &mut WatchedKeys::new())).await,
            };
            outcomes.push(outcome.unwrap_or_else(ScriptOutcome::from));
        }
        outcomes
    }
}
