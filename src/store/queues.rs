//! Queues. A free worker waits for its turn, takes a job, and confirms it. A job that isn't confirmed in time is given
//! out again, so none is lost with a node.
use bytes::Bytes;

use super::{Store, StoreError, StoreResult};
use crate::delivery::event::Reply;
use crate::protocol::value::{
    LentJob, QueueName, StepOutcome, ValueAnswer, ValueQuery, ValueReply, ValueRequest,
};

impl Store {
    /// Adds a job at the end of a queue. It is answered when enough nodes hold the job.
    pub fn enqueue(&self, queue: QueueName, job: Bytes) -> StoreResult<()> {
        let read = |reply| matches!(reply, Reply::Values(ValueReply::Queued(_))).then_some(());
        self.change(ValueRequest::Enqueue { queue, job }, read)
    }

    /// Stands in the queue's line of free workers, with those of all nodes, until a job waits for this one. Then call
    /// [`Store::take`]. If the caller goes away instead, the next in line gets the job within two seconds.
    ///
    /// A node that leaves waits some seconds for open questions: stop calling this when it begins to leave.
    pub async fn await_turn(&self, queue: &QueueName) -> Result<(), StoreError> {
        let read = |reply| matches!(reply, Reply::Value(ValueAnswer::Turn)).then_some(());
        loop {
            match self.ask(ValueQuery::Reserve(queue.clone()), read).await {
                // No job has come within the time of a question.
                Err(StoreError::ReadTimeout) => {}
                turn => return turn,
            }
        }
    }

    /// Borrows the first job of a queue, if one waits. Then [confirm](Store::confirm) it or [give it
    /// back](Store::give_back).
    pub fn take(&self, queue: QueueName) -> StoreResult<Option<LentJob>> {
        self.change(ValueRequest::Take(queue), |reply| match reply {
            Reply::Values(ValueReply::Lent(job)) => Some(job),
            _ => None,
        })
    }

    /// Removes a job that its worker has got.
    pub fn confirm(&self, job: &LentJob) -> StoreResult<StepOutcome> {
        self.step(job.confirmation())
    }

    /// Lets the next worker have a job. It keeps its place in the queue.
    pub fn give_back(&self, job: &LentJob) -> StoreResult<StepOutcome> {
        self.step(job.return_to_queue())
    }
}
