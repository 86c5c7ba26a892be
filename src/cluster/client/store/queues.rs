//! Job queues. An idle worker waits for a job, takes it, and acknowledges it. A job that isn't acknowledged in time is
//! redelivered, so no job is lost when a node fails.
use bytes::Bytes;

use super::{Store, StoreError, StoreFuture};
use orbweb_delivery::event::Reply;
use orbweb_protocol::value::{
    LeasedJob, QueueName, StepOutcome, ValueQuery, ValueReply, ValueRequest, ValueResponse,
};

impl Store {
    /// Appends a job to a queue. It completes once enough nodes store the job.
    pub fn enqueue(&self, queue: QueueName, job: Bytes) -> StoreFuture<()> {
        let extract = |reply| matches!(reply, Reply::Values(ValueReply::Queued(_))).then_some(());
        self.write(ValueRequest::Enqueue { queue, job }, extract)
    }

    /// Waits in the cluster-wide queue of idle workers until a job is available for this caller, which then calls
    /// [`Store::take_job`]. If the caller never does, the next worker gets the job within two seconds.
    ///
    /// A leaving node waits a few seconds for pending queries, so stop calling this when the node starts to drain.
    pub async fn wait_for_job(&self, queue: &QueueName) -> Result<(), StoreError> {
        let extract =
            |reply| matches!(reply, Reply::Value(ValueResponse::JobAvailable)).then_some(());
        loop {
            match self.query(ValueQuery::Reserve(queue.clone()), extract).await {
                // No job arrived within the query timeout.
                Err(StoreError::ReadTimeout) => {}
                result => return result,
            }
        }
    }

    /// Leases the first job of a queue, if there is one. The caller must then [acknowledge](Store::ack_job) or
    /// [requeue](Store::requeue_job) it.
    pub fn take_job(&self, queue: QueueName) -> StoreFuture<Option<LeasedJob>> {
        self.write(ValueRequest::Take(queue), |reply| match reply {
            Reply::Values(ValueReply::Leased(job)) => Some(job),
            _ => None,
        })
    }

    /// Acknowledges that the worker has received a job, which removes the job.
    pub fn ack_job(&self, job: &LeasedJob) -> StoreFuture<StepOutcome> {
        self.run_step(job.ack_step())
    }

    /// Releases a job for the next worker. The job keeps its position in the queue.
    pub fn requeue_job(&self, job: &LeasedJob) -> StoreFuture<StepOutcome> {
        self.run_step(job.requeue_step())
    }
}
