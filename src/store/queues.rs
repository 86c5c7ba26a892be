//! Queues. A free worker waits for its turn, takes a job, and confirms it. A job that isn't confirmed in time is given
//! out again, so none is lost with a node.
use bytes::Bytes;

use super::{Store, StoreError, StoreFuture};
use crate::delivery::event::Reply;
use crate::protocol::value::{
    LeasedJob, QueueName, StepOutcome, ValueQuery, ValueReply, ValueRequest, ValueResponse,
};

impl Store {
    /// Adds a job at the end of a queue. It is answered when enough nodes hold the job.
    pub fn enqueue(&self, queue: QueueName, job: Bytes) -> StoreFuture<()> {
        let extract = |reply| matches!(reply, Reply::Values(ValueReply::Queued(_))).then_some(());
        self.write(ValueRequest::Enqueue { queue, job }, extract)
    }

    /// Stands in the queue's line of free workers, with those of all nodes, until a job waits for this one. Then call
    /// [`Store::take_job`]. If the caller goes away instead, the next in line gets the job within two seconds.
    ///
    /// A node that leaves waits some seconds for open questions: stop calling this when it begins to leave.
    pub async fn wait_for_job(&self, queue: &QueueName) -> Result<(), StoreError> {
        let extract =
            |reply| matches!(reply, Reply::Value(ValueResponse::JobAvailable)).then_some(());
        loop {
            match self.query(ValueQuery::Reserve(queue.clone()), extract).await {
                // No job has come within the time of a question.
                Err(StoreError::ReadTimeout) => {}
                result => return result,
            }
        }
    }

    /// Borrows the first job of a queue, if one waits. Then [confirm](Store::ack_job) it or [give it
    /// back](Store::requeue_job).
    pub fn take_job(&self, queue: QueueName) -> StoreFuture<Option<LeasedJob>> {
        self.write(ValueRequest::Take(queue), |reply| match reply {
            Reply::Values(ValueReply::Leased(job)) => Some(job),
            _ => None,
        })
    }

    /// Removes a job that its worker has got.
    pub fn ack_job(&self, job: &LeasedJob) -> StoreFuture<StepOutcome> {
        self.run_step(job.ack_step())
    }

    /// Lets the next worker have a job. It keeps its place in the queue.
    pub fn requeue_job(&self, job: &LeasedJob) -> StoreFuture<StepOutcome> {
        self.run_step(job.requeue_step())
    }
}
