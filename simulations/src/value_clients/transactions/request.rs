//! Translates a transaction into Redis commands, and their replies into its outcome.
use anyhow::{bail, ensure};
use orbweb_redis::resp::Resp;

use crate::checkers::serializable::{Observation, Outcome, Step};
use crate::value_clients::commands::{is_error, is_refusal, transaction};

/// Runs the steps in `ARGV`: pairs of a list and an element, or `read`. Line breaks separate its words, because spaces
/// separate the arguments of a command.
const SCRIPT: &str = "local\nreplies={}\nfor\ni=1,#ARGV,2\ndo\n\
    replies[#replies+1]=ARGV[i+1]=='read'\n\
    and\nredis.call('LRANGE',ARGV[i],0,-1)\nor\nredis.call('RPUSH',ARGV[i],ARGV[i+1])\n\
    end\nreturn\nreplies";

/// A way to make steps atomic in Redis.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Form {
    /// One step as a plain command.
    Command,
    Multi,
    Script,
    /// A script that declares no keys.
    UndeclaredScript,
    /// `MULTI` with a script for the first step and one for the last.
    MultiWithScripts,
    /// Like `Multi`, but the reads before the first append run before it, under `WATCH`.
    Watch,
}

impl Form {
    /// The forms for any number of steps.
    pub(super) const ATOMIC: [Self; 5] =
        [Self::Multi, Self::Script, Self::UndeclaredScript, Self::MultiWithScripts, Self::Watch];
}

pub(super) struct Request {
    pub(super) form: Form,
    pub(super) steps: Vec<Step>,
}

impl Request {
    /// The commands for one pipeline. `names` has the key of each list.
    pub(super) fn encode(&self, names: &[String]) -> Vec<String> {
        let name = |step: &Step| {
            let (Step::Append(list, _) | Step::Read(list)) = step;
            names[*list].as_str()
        };
        let keys = |steps: &[Step]| steps.iter().map(name).collect::<Vec<_>>().join(" ");
        let command = |step: &Step| match step {
            Step::Append(_, element) => format!("RPUSH {} {element}", name(step)),
            Step::Read(_) => format!("LRANGE {} 0 -1", name(step)),
        };
        let script = |steps: &[Step]| {
            let pair = |step: &Step| match step {
                Step::Append(_, element) => format!(" {} {element}", name(step)),
                Step::Read(_) => format!(" {} read", name(step)),
            };
            let pairs: String = steps.iter().map(pair).collect();
            match self.form {
                Form::UndeclaredScript => format!("EVAL {SCRIPT} 0{pairs}"),
                _ => format!("EVAL {SCRIPT} {} {}{pairs}", steps.len(), keys(steps)),
            }
        };
        if self.form == Form::Command {
            return vec![command(&self.steps[0])];
        } else if matches!(self.form, Form::Script | Form::UndeclaredScript) {
            return vec![script(&self.steps)];
        }
        let (watched, queued) = self.steps.split_at(self.watched_steps());
        let watch = (!watched.is_empty()).then(|| format!("WATCH {}", keys(watched)));
        let queued = queued.iter().enumerate().map(|(index, step)| match self.is_script(index) {
            true => script(&[*step]),
            false => command(step),
        });
        watch.into_iter().chain(watched.iter().map(command)).chain(transaction(queued)).collect()
    }

    /// Fails on replies that Redis would never send.
    pub(super) fn decode(&self, replies: &[Resp], now_us: u64) -> anyhow::Result<Outcome> {
        let watched = self.watched_steps();
        let (earlier, results) = match replies {
            [.., Resp::NilArray] if watched > 0 => return Ok(Outcome::Refused),
            [.., last] if is_refusal(last) => return Ok(Outcome::Refused),
            [.., last] if is_error(last) => return Ok(Outcome::Unknown),
            [_] if self.form == Form::Command => (&[][..], replies),
            [earlier @ .., Resp::Array(results)] => (earlier, &results[..]),
            _ => bail!("I18: the last reply is no array"),
        };
        if !results.is_empty() && results.iter().all(is_refusal) {
            return Ok(Outcome::Refused);
        } else if earlier.iter().chain(results).any(is_error) {
            return Ok(Outcome::Unknown);
        }
        let results = results.iter().enumerate().map(|(index, result)| match result {
            Resp::Array(one) if self.is_script(index) && one.len() == 1 => &one[0],
            _ => result,
        });
        let replies = earlier.iter().skip(1).take(watched).chain(results);
        let observations = replies.map(observation).collect::<anyhow::Result<Vec<_>>>()?;
        ensure!(observations.len() == self.steps.len(), "I18: a step has no reply");
        Ok(Outcome::Committed(now_us, observations))
    }

    fn watched_steps(&self) -> usize {
        let is_watched = |step: &&Step| self.form == Form::Watch && matches!(step, Step::Read(_));
        self.steps.iter().take_while(is_watched).count()
    }

    /// Whether the step with this index is a script of its own.
    fn is_script(&self, index: usize) -> bool {
        self.form == Form::MultiWithScripts && (index == 0 || index + 1 == self.steps.len())
    }
}

fn observation(reply: &Resp) -> anyhow::Result<Observation> {
    let element = |item: &Resp| match item {
        Resp::Bulk(digits) => Ok(str::from_utf8(digits)?.parse()?),
        _ => bail!("I18: {item:?} is no element"),
    };
    match reply {
        Resp::Integer(length) => Ok(Observation::Length((*length).try_into()?)),
        Resp::Array(items) => {
            items.iter().map(element).collect::<Result<_, _>>().map(Observation::Elements)
        }
        _ => bail!("I18: {reply:?} is neither a length nor a list"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSAL: Resp = Resp::static_error("TRYAGAIN the node doesn't serve");

    /// The outcome of a watched read and two appends, if `EXEC` gets this reply.
    fn outcome(exec: Resp) -> Outcome {
        let steps = vec![Step::Read(0), Step::Append(0, 8), Step::Append(1, 9)];
        let request = Request { form: Form::Watch, steps };
        let commands = request.encode(&["a".into(), "b".into()]);
        assert_eq!(
            commands,
            ["WATCH a", "LRANGE a 0 -1", "MULTI", "RPUSH a 8", "RPUSH b 9", "EXEC"]
        );
        let (read, queued) = (Resp::Array(vec![Resp::bulk("7")]), Resp::status("QUEUED"));
        request.decode(&[Resp::OK, read, Resp::OK, queued.clone(), queued, exec], 0).unwrap()
    }

    #[test]
    fn a_watched_read_belongs_to_the_transaction() {
        let seen = [Observation::Elements(vec![7]), Observation::Length(2), Observation::Length(1)];
        let exec = Resp::Array(vec![Resp::Integer(2), Resp::Integer(1)]);
        assert_eq!(outcome(exec), Outcome::Committed(0, seen.into()));
    }

    #[test]
    fn a_transaction_is_refused_only_as_a_whole() {
        for exec in [Resp::NilArray, REFUSAL, Resp::Array(vec![REFUSAL; 2])] {
            assert_eq!(outcome(exec), Outcome::Refused);
        }
        assert_eq!(outcome(Resp::Array(vec![Resp::Integer(2), REFUSAL])), Outcome::Unknown);
    }
}
