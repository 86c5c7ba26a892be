//! One connection to Channel, Workerman's pub/sub and job queue service. Its events (published messages) go over the
//! bus, and its jobs through the store's queues.
//!
//! No command has a reply. A PHP script may send one and exit immediately, so all received commands are executed, even
//! after the connection has closed. The publisher's node encodes the frame of an event or job, and other nodes only
//! copy it.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::body::FrameBody;
use super::frame::{self, FrameReader};
use super::labels::name_for_log;
use super::producer::JobProducer;
use super::worker::{QueueWorker, SavedQueues};
use orbweb_client::bus::{Bus, BusDelivery, BusSpace, BusSubscriber, BusTopic, TopicKind};
use orbweb_client::store::Store;
use orbweb_php::PhpValue;
use orbweb_ports::{
    BufferedSocket, ConnectionEntry, ConnectionError, PortConnection, PortService, SavedSession,
    SocketEvent, yield_if_due,
};
use orbweb_protocol::value::QueueName;
use orbweb_runtime::memory::MemoryBudget;

/// How long a draining node keeps trying to enqueue jobs and to acknowledge the jobs that workers have received.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the Channel protocol.
#[derive(Debug)]
pub struct ChannelService {
    bus: Bus,
    store: Store,
    memory: MemoryBudget,
}

impl ChannelService {
    /// Creates a service that sends events over `bus` and keeps jobs in `store`.
    pub fn new(bus: Bus, store: Store, memory: MemoryBudget) -> Self {
        Self { bus, store, memory }
    }
}

impl PortService for ChannelService {
    /// Long, because a rejected PHP script would never notice. Other clients don't block while they wait.
    const READY_TIMEOUT: Duration = Duration::from_secs(60);

    type Resumed = (SavedQueues, Option<BusSubscriber>);

    fn resume(&self, saved: &SavedSession, _: &ConnectionEntry) -> Option<Self::Resumed> {
        Some((saved.decode()?, None))
    }

    fn resume_subscriber(
        &self,
        (queues, _): Self::Resumed,
        subscriber: &SavedSession,
        entry: &ConnectionEntry,
    ) -> Option<Self::Resumed> {
        Some((queues, Some(self.bus.restore(subscriber.decode()?, entry.unread_bytes_max())?)))
    }

    async fn serve(
        self: Arc<Self>,
        connection: PortConnection,
        (queues, subscriber): Self::Resumed,
    ) -> Result<(), ConnectionError> {
        let PortConnection { socket, entry } = connection;
        let mut client = ChannelClient {
            bus: &self.bus,
            entry: &entry,
            socket,
            frames: FrameReader::default(),
            outcome: None,
            subscriber,
            needs_sync: false,
            deliveries: Vec::new(),
            producer: JobProducer::new(&self.store, &entry, &self.memory),
            worker: QueueWorker::new(&self.store, &entry, &self.memory),
            drain_deadline: None,
        };
        let refusal = |detail| ConnectionError::Refused { reason: "not_resumed", detail };
        client.worker.restore(queues).map_err(refusal)?;
        client.run().await;
        client.finish().await
    }
}

struct ChannelClient<'a> {
    bus: &'a Bus,
    entry: &'a ConnectionEntry,
    socket: BufferedSocket,
    frames: FrameReader,
    /// Set once the connection has ended. The commands that it has received are still executed.
    outcome: Option<Result<(), ConnectionError>>,
    subscriber: Option<BusSubscriber>,
    /// Whether the client has a subscription that other nodes may not know yet.
    needs_sync: bool,
    deliveries: Vec<BusDelivery>,
    producer: JobProducer<'a>,
    worker: QueueWorker<'a>,
    /// When a draining node gives up on the remaining work.
    drain_deadline: Option<Instant>,
}

/// A command that applies to each channel listed in its frame.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ChannelCommand {
    Subscribe,
    Unsubscribe,
    Publish,
    PublishToOne,
    Watch,
    Unwatch,
    Enqueue,
}

impl ChannelClient<'_> {
    async fn run(&mut self) {
        while self.outcome.is_none() {
            self.step(true).await;
            if let Err(error) = self.handle_frames().await {
                self.outcome = Some(Err(error));
            }
        }
    }

    /// Waits for the socket, the bus or the store, and handles what happens first.
    async fn step(&mut self, may_read: bool) {
        self.ack_written_jobs().await;
        // A job counts as written only once the output buffer is empty, so no events are added until then.
        let accepts_events = !self.socket.is_congested() && !self.worker.has_unwritten();
        let is_open = self.outcome.is_none();
        // Every arm is cancel-safe.
        tokio::select! {
            event = self.socket.next_event(may_read), if is_open => self.handle_event(event),
            () = wait_for_subscriber(self.subscriber.as_ref(), accepts_events), if is_open => {
                self.outcome = self.forward_events().err().map(Err);
            }
            () = self.producer.complete_oldest(), if !self.producer.is_empty() => {}
            job = self.worker.next_job(), if self.worker.has_pending() => {
                self.socket.output.extend_from_slice(&job.unwrap_or_default());
            }
        }
    }

    fn handle_event(&mut self, event: Result<SocketEvent, ConnectionError>) {
        match event {
            Ok(SocketEvent::Read | SocketEvent::Flushed) => {}
            Ok(SocketEvent::OutOfMemory) => {
                self.frames.skip(&self.socket);
                let detail = "ignored a frame: the node has no memory for it; raise `memory_max`";
                self.entry.record_refusal("no_memory", detail);
            }
            Ok(SocketEvent::Closing) => {
                self.drain_deadline = Some(Instant::now() + DRAIN_TIMEOUT);
                self.socket.read_remaining();
                self.outcome = Some(Ok(()));
            }
            Ok(SocketEvent::Eof) | Err(_) => self.outcome = Some(event.map(drop)),
        }
    }

    /// Completes all jobs.
    async fn finish(mut self) -> Result<(), ConnectionError> {
        self.worker.cancel_reservations();
        let outcome = self.outcome.take().unwrap_or(Ok(()));
        if self.drain_deadline.is_some() {
            let _disconnected = self.forward_events();
            let _ignored = timeout(DRAIN_TIMEOUT / 5, self.socket.flush()).await;
            if outcome.is_ok() {
                self.suspend();
            }
        }
        self.worker.ack_or_requeue_jobs(self.drain_deadline.is_some() && self.socket.is_flushed());
        let Self { subscriber, mut producer, mut worker, drain_deadline, .. } = self;
        if let Some(subscriber) = subscriber {
            subscriber.close().await;
        }
        let flush_producer = async {
            drain_deadline.inspect(|deadline| producer.cap_deadlines(*deadline));
            while !producer.is_empty() {
                producer.complete_oldest().await;
            }
        };
        let flush_worker = timeout(DRAIN_TIMEOUT, async {
            while worker.has_pending() {
                worker.next_job().await;
            }
        });
        let (_timed_out, ()) = tokio::join!(flush_worker, flush_producer);
        outcome
    }

    /// Passes the connection to the next process if the node restarts: after a reconnect, the PHP client wouldn't watch
    /// its queues again, and would miss events.
    fn suspend(&mut self) {
        if self.frames.is_skipping() || !self.socket.can_suspend() {
            return;
        }

        let queues = self.worker.save();
        match self.subscriber.take_if(|it| it.count(BusSpace::Workerman, TopicKind::Name) > 0) {
            Some(subscriber) => self.socket.suspend_subscriber(&queues, || subscriber.save()),
            None => self.socket.suspend(&queues),
        }
    }

    async fn ack_written_jobs(&mut self) {
        if self.worker.has_unwritten() {
            self.socket.try_flush().await;
            if self.socket.output.is_empty() {
                self.worker.ack_or_requeue_jobs(self.socket.is_flushed());
            }
        }
    }

    fn forward_events(&mut self) -> Result<(), ConnectionError> {
        let Some(subscriber) = &self.subscriber else { return Ok(()) };
        let result = subscriber.recv_batch(&mut self.deliveries);
        for BusDelivery { message, .. } in self.deliveries.drain(..) {
            // The PHP client throws on an event for a channel that it has unsubscribed from.
            if subscriber.is_subscribed(topic(message.name())) {
                self.socket.output.extend_from_slice(message.payload());
            }
        }
        result.map_err(|reason| ConnectionError::Refused {
            reason: "events_lost",
            detail: reason.to_string(),
        })
    }

    async fn handle_frames(&mut self) -> Result<(), ConnectionError> {
        // A connection that has ended must not lease further jobs while its last commands wait.
        if self.outcome.is_some() {
            self.worker.cancel_reservations();
        }
        while let Some(body) = self.frames.next(&mut self.socket)? {
            yield_if_due().await;
            // An empty body is a ping.
            if !body.is_empty() {
                self.entry.count_commands(1);
                if let Err(cause) = self.handle_frame(&body).await {
                    self.entry
                        .record_refusal("bad_request", format_args!("ignored a frame: {cause}"));
                }
            }
        }
        Ok(())
    }

    async fn handle_frame(&mut self, body: &[u8]) -> Result<(), &'static str> {
        let body = FrameBody::parse(body).ok_or("the body is not a serialized array")?;
        let command = match body.kind.and_then(PhpValue::string).unwrap_or_default() {
            b"reserve" => {
                self.worker.reserve();
                return Ok(());
            }
            b"subscribe" => ChannelCommand::Subscribe,
            b"unsubscribe" => ChannelCommand::Unsubscribe,
            b"publish" => ChannelCommand::Publish,
            b"publishLoop" => ChannelCommand::PublishToOne,
            b"watch" => ChannelCommand::Watch,
            b"unwatch" => ChannelCommand::Unwatch,
            b"enqueue" => ChannelCommand::Enqueue,
            _ => return Err("`type` is not a Channel command"),
        };
        let channels =
            body.channels.and_then(PhpValue::elements).ok_or("`channels` is not an array")?;
        for channel in channels {
            if let Err(cause) = self.handle_command(command, channel, body.data).await {
                let name = name_for_log(&channel.name().unwrap_or_default());
                let reason =
                    if command == ChannelCommand::Enqueue { "job_lost" } else { "bad_request" };
                self.entry.record_refusal(
                    reason,
                    format_args!("ignored a command for `{name}`: {cause}"),
                );
            }
            // A frame may list very many channels.
            yield_if_due().await;
        }
        Ok(())
    }

    async fn handle_command(
        &mut self,
        command: ChannelCommand,
        channel: PhpValue<'_>,
        data: Option<PhpValue<'_>>,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let name = channel.name().ok_or("the name is neither a string nor a number")?;
        let encode = |kind| {
            let frame = frame::encode_delivery(kind, channel.raw(), data.unwrap_or(PhpValue::NULL));
            frame.ok_or("`data` references a value outside itself")
        };
        match command {
            ChannelCommand::Subscribe => {
                let subscriber = self
                    .subscriber
                    .get_or_insert_with(|| self.bus.subscriber(self.entry.unread_bytes_max()));
                self.needs_sync |= subscriber.subscribe(topic(&name))?;
            }
            ChannelCommand::Unsubscribe => {
                self.subscriber.as_mut().map(|subscriber| subscriber.unsubscribe(topic(&name)));
            }
            ChannelCommand::Publish => {
                self.wait_for_bus().await;
                self.bus.publish(BusSpace::Workerman, &name, &encode("event")?)?;
            }
            ChannelCommand::PublishToOne => {
                self.wait_for_bus().await;
                self.bus.publish_to_one(BusSpace::Workerman, &name, &encode("event")?)?;
            }
            ChannelCommand::Watch => self.worker.watch(QueueName::new(&name)?)?,
            ChannelCommand::Unwatch => self.worker.unwatch(&QueueName::new(&name)?),
            ChannelCommand::Enqueue => {
                let queue = QueueName::new(&name)?;
                self.sync_subscriptions().await;
                self.wait_for_producer_capacity().await;
                self.producer.send(queue, encode("queue")?.into());
            }
        }
        Ok(())
    }

    /// A process often subscribes to a channel and then asks others to reply on it. All nodes must know the
    /// subscription before that request is sent.
    async fn sync_subscriptions(&mut self) {
        if std::mem::take(&mut self.needs_sync) {
            self.bus.sync().await;
        }
    }

    async fn wait_for_bus(&mut self) {
        self.sync_subscriptions().await;
        if !self.bus.has_capacity() {
            self.bus.wait_for_capacity().await;
        }
    }

    /// While waiting, the connection still receives its events and jobs.
    async fn wait_for_producer_capacity(&mut self) {
        while !self.producer.has_capacity() {
            self.drain_deadline.inspect(|deadline| self.producer.cap_deadlines(*deadline));
            self.step(false).await;
        }
    }
}

/// Waits for events if the connection accepts them. Otherwise waits only for the bus to disconnect the subscriber.
async fn wait_for_subscriber(subscriber: Option<&BusSubscriber>, accepts_events: bool) {
    match subscriber {
        Some(subscriber) if accepts_events => subscriber.ready().await,
        Some(subscriber) => drop(subscriber.disconnected().await),
        None => std::future::pending().await,
    }
}

fn topic(name: &[u8]) -> BusTopic<'_> {
    BusTopic::name(BusSpace::Workerman, name)
}
