//! The scripting commands of a connection.
use super::RedisSession;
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

    /// `SCRIPT KILL`. A script runs on the node of its slot's owner, which may be any.
    pub(crate) async fn kill_scripts(&mut self) -> Result<Resp, Resp> {
        match self.service.context.peers.kill_scripts().await {
            true => Ok(Resp::OK),
            false => Err(Resp::static_error("NOTBUSY No scripts in execution right now.")),
        }
    }

    pub(super) fn reply_of_script(&mut self, outcome: ScriptOutcome) -> Option<Resp> {
        if let Some(name) = outcome.unknown_command {
            self.record_unknown_command(&name);
        }
        outcome.reply
    }
}
