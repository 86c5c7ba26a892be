//! The scripting commands of a connection.
use super::RedisSession;
use crate::commands::RedisCommand;
use crate::errors::NOAUTH;
use crate::resp::Resp;
use crate::script::{ScriptCaller, ScriptOutcome};
use crate::values::WatchedKeys;

impl RedisSession {
    /// Runs a script command. Returns `None` if the script used a watched key that has changed.
    pub(super) async fn run_script(
        &mut self,
        args: &[&[u8]],
        watched: &mut WatchedKeys,
    ) -> Option<Resp> {
        let Some(rights) = self.rights else { return Some(NOAUTH) };
        let caller = ScriptCaller { database: self.database, rights };
        let outcome = self.service.scripts.run(args, caller, watched).await;
        self.reply_of_script(outcome)
    }

    /// Returns false if the command must wait for the earlier ones, or run alone.
    pub(super) async fn try_pipeline_script(
        &mut self,
        command: &RedisCommand,
        args: &[&[u8]],
    ) -> bool {
        let store = &self.service.context.store;
        let (Some(rights), Some(layout)) = (self.rights, store.known_layout()) else {
            return false;
        };
        if !command.name.starts_with("eval")
            || self.transaction.should_queue(command)
            || !self.pipeline.has_only_scripts()
        {
            return false;
        }

        let caller = ScriptCaller { database: self.database, rights };
        let script = self.service.scripts.prepare(args, caller, layout).await;
        script.is_ok_and(|script| self.pipeline.scripts.try_push(script, store))
    }

    /// Runs the first scripts of the pipeline, and returns their replies.
    pub(crate) async fn run_pipelined_scripts(&mut self) -> Vec<Resp> {
        let outcomes = self.pipeline.scripts.run_next(&self.service.scripts).await;
        outcomes
            .into_iter()
            .map(|outcome| self.reply_of_script(outcome).unwrap_or(Resp::Nil))
            .collect()
    }

    /// `SCRIPT KILL`. A script runs on the node of its slot's owner, which may be any.
    pub(crate) async fn kill_scripts(&mut self) -> Result<Resp, Resp> {
        match self.service.context.peers.kill_scripts().await {
            true => Ok(Resp::OK),
            false => Err(Resp::static_error("NOTBUSY No scripts in execution right now.")),
        }
    }

    fn reply_of_script(&mut self, outcome: ScriptOutcome) -> Option<Resp> {
        if let Some(name) = outcome.unknown_command {
            self.record_unknown_command(&name);
        }
        outcome.reply
    }
}
