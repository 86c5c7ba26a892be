//! Requests with several commands for one slot.
use bytes::Bytes;
use smallvec::{SmallVec, smallvec};

use super::{LocalReader, Store, StoreError, Withdrawal};
use orbweb_delivery::event::Reply;
use orbweb_protocol::value::{
    ScriptRequest, StepOutcome, ValueKey, ValueQuery, ValueRead, ValueReply, ValueRequest,
    ValueResponse, ValueStep, WriteBatch, run_reads,
};

type Outcomes = SmallVec<[StepOutcome; 1]>;

impl Store {
    /// Runs commands in order, with one commit. Returns the outcomes of the first ones, and at least of one; the others
    /// haven't run.
    pub async fn run_batch(
        &self,
        batch: WriteBatch,
        withdrawal: &Withdrawal,
    ) -> Result<Outcomes, StoreError> {
        let request = match batch.command_lens.len() {
            1 => ValueRequest::Run(batch.transaction),
            _ => ValueRequest::Batch(batch),
        };
        match self.write_unless_withdrawn(request, withdrawal)?.await? {
            ValueReply::Executed(outcomes) => Ok(outcomes),
            ValueReply::Conflict => Err(StoreError::Busy),
            _ => Err(StoreError::OutcomeUnknown),
        }
    }

    /// Runs a script on the node of its slot's owner, and returns its reply. `None` if it must be sent again.
    pub async fn run_script(
        &self,
        script: ScriptRequest,
        withdrawal: &Withdrawal,
    ) -> Result<Option<Bytes>, StoreError> {
        match self.write_unless_withdrawn(ValueRequest::Script(script), withdrawal)?.await? {
            ValueReply::Script(reply) => Ok(Some(reply)),
            ValueReply::Conflict => Ok(None),
            _ => Err(StoreError::OutcomeUnknown),
        }
    }

    /// Runs steps that only read, in one slot and at one moment. Returns the outcomes of the first ones, and at least
    /// one. Only the last may have a [rest](StepOutcome::rest).
    pub async fn read_batch(&self, steps: &[&ValueStep]) -> Result<Outcomes, StoreError> {
        if steps.len() > 1 {
            return Box::pin(self.read_several(steps)).await;
        }
        Ok(smallvec![self.read_step(steps[0]).await?])
    }

    async fn read_several(&self, steps: &[&ValueStep]) -> Result<Outcomes, StoreError> {
        let keys: Vec<_> = steps.iter().map(|step| step.key.clone()).collect();
        let reads: Vec<_> = steps.iter().map(|step| ValueRead::of(step)).collect();
        if let Some(outcomes) = self.run_reads_locally(&keys, &reads) {
            return Ok(outcomes.into());
        }

        self.query(ValueQuery::Batch { keys, reads }, |reply| match reply {
            Reply::Value(ValueResponse::Outcomes(outcomes)) if !outcomes.is_empty() => {
                Some(outcomes.into())
            }
            _ => None,
        })
        .await
    }

    fn run_reads_locally(
        &self,
        keys: &[ValueKey],
        reads: &[ValueRead],
    ) -> Option<Vec<StepOutcome>> {
        let LocalReader { state_machine, clock } = self.local_reader(keys)?;
        let machine = state_machine.try_read()?;
        let now = clock();
        run_reads(keys, reads, |key| machine.try_read_value(key, now))
    }
}
