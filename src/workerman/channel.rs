//! One connection of a Channel client: its events go over the bus, its jobs through the store's queues.
//!
//! No command has an answer. A script may send one and end at once, so all that has come is carried out, also after the
//! end of the connection. The publisher's node makes the frame of an event or a job, and other nodes only copy it.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::body::FrameBody;
use super::frame;
use super::producer::JobProducer;
use super::value::PhpValue;
use super::worker::QueueWorker;
use crate::bus::{Bus, BusDelivery, BusSpace, BusSubscriber, BusTopic};
use crate::memory::MemoryBudget;
use crate::ports::{
    BufferedSocket, ConnectionEntry, ConnectionError, PortConnection, PortService, SocketEvent,
};
use crate::protocol::value::QueueName;
use crate::store::Store;

/// How long a leaving node tries to bring jobs into their queues, and to tell the store of those that workers got.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes of a name that the log shows.
const LOGGED_BYTES_MAX: usize = 64;

/// Speaks Channel.
#[derive(Debug)]
pub struct ChannelService {
    bus: Bus,
    store: Store,
    memory: MemoryBudget,
}

impl ChannelService {
    /// Sends events over this bus, and keeps jobs in this store.
    pub fn new(bus: Bus, store: Store, memory: MemoryBudget) -> Self {
        Self { bus, store, memory }
    }
}

impl PortService for ChannelService {
    /// A script that was turned away would never know. Other clients don't block while they wait.
    const READY_TIMEOUT: Duration = Duration::from_secs(60);

    async fn serve(self: Arc<Self>, connection: PortConnection) -> Result<(), ConnectionError> {
        let PortConnection { socket, entry } = connection;
        let mut client = ChannelClient {
            bus: &self.bus,
            entry: &entry,
            socket,
            subscriber: None,
            needs_sync: false,
            deliveries: Vec::new(),
            producer: JobProducer::new(&self.store, &entry, &self.memory),
            worker: QueueWorker::new(&self.store, &entry, &self.memory),
            drain_deadline: None,
        };
        let result = client.run().await;
        client.finish(result).await
    }
}

struct ChannelClient<'a> {
    bus: &'a Bus,
    entry: &'a ConnectionEntry,
    socket: BufferedSocket,
    subscriber: Option<BusSubscriber>,
    /// Whether it has a subscription that other nodes may not know yet.
    needs_sync: bool,
    deliveries: Vec<BusDelivery>,
    producer: JobProducer<'a>,
    worker: QueueWorker<'a>,
    /// When a leaving node gives up.
    drain_deadline: Option<Instant>,
}

/// What a command does with each of its channels.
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
    async fn run(&mut self) -> Result<(), ConnectionError> {
        loop {
            self.ack_written_jobs().await;
            // The output must become empty for a job to count as written.
            let accepts_events = !self.socket.is_congested() && !self.worker.has_unwritten();
            // Every arm is cancel-safe.
            tokio::select! {
                event = self.socket.next_event(true) => match event? {
                    SocketEvent::Read => self.handle_frames().await?,
                    SocketEvent::Flushed => {}
                    SocketEvent::Eof => return Ok(()),
                    SocketEvent::Closing => {
                        self.drain_deadline = Some(Instant::now() + DRAIN_TIMEOUT);
                        self.socket.read_remaining();
                        return Ok(());
                    }
                },
                () = wait_for_subscriber(self.subscriber.as_ref(), accepts_events) => self.forward_events()?,
                () = self.producer.complete_oldest(), if !self.producer.is_empty() => {}
                job = self.worker.next_job(), if self.worker.has_pending() => {
                    self.socket.output.extend_from_slice(&job.unwrap_or_default());
                }
            }
        }
    }

    /// Carries out the last commands, and leaves no job in between.
    async fn finish(mut self, outcome: Result<(), ConnectionError>) -> Result<(), ConnectionError> {
        self.worker.cancel_reservations();
        let outcome = outcome.and(self.handle_frames().await);
        if self.drain_deadline.is_some() {
            let _disconnected = self.forward_events();
            let _ignored = timeout(DRAIN_TIMEOUT / 5, self.socket.flush()).await;
        }
        self.worker.ack_or_requeue_jobs(self.drain_deadline.is_some() && self.socket.is_flushed());
        let Self { subscriber, mut producer, mut worker, drain_deadline, .. } = self;
        drop(subscriber);
        let flush_producer = async {
            drain_deadline.inspect(|outcome| producer.cap_deadlines(*outcome));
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
            // The client throws at an event of a channel that it has left.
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
        while let Some(body) = frame::decode(&mut self.socket.input)? {
            // An empty body is a ping.
            if !body.is_empty() {
                self.entry.count_commands(1);
                if let Err(cause) = self.handle_frame(&body).await {
                    self.entry
                        .record_refusal("bad_request", format_args!("a frame is ignored: {cause}"));
                }
            }
        }
        Ok(())
    }

    async fn handle_frame(&mut self, body: &[u8]) -> Result<(), &'static str> {
        let body = FrameBody::parse(body).ok_or("its body is no serialized array")?;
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
            _ => return Err("its `type` is none that Channel has"),
        };
        let channels =
            body.channels.and_then(PhpValue::elements).ok_or("`channels` is no array")?;
        for channel in channels {
            if let Err(cause) = self.handle_command(command, channel, body.data).await {
                let name = name_for_log(&channel.name().unwrap_or_default());
                let reason =
                    if command == ChannelCommand::Enqueue { "job_lost" } else { "bad_request" };
                self.entry.record_refusal(
                    reason,
                    format_args!("a command for `{name}` is ignored: {cause}"),
                );
            }
            // A frame may name very many channels.
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    async fn handle_command(
        &mut self,
        command: ChannelCommand,
        channel: PhpValue<'_>,
        data: Option<PhpValue<'_>>,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let name = channel.name().ok_or("the name is no string and no number")?;
        let encode = |kind| {
            let frame = frame::encode_delivery(kind, channel.raw, data.unwrap_or(PhpValue::NULL));
            frame.ok_or("`data` has a reference to something outside it")
        };
        match command {
            ChannelCommand::Subscribe => {
                let subscriber = self.subscriber.get_or_insert_with(|| self.bus.subscriber());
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

    /// A process often subscribes and then asks others to answer there. All nodes must know it before the question goes.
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

    /// Meanwhile the store still hears of the jobs that this connection has got, so that none is given out twice.
    async fn wait_for_producer_capacity(&mut self) {
        self.drain_deadline.inspect(|deadline| self.producer.cap_deadlines(*deadline));
        while !self.producer.has_capacity() {
            self.ack_written_jobs().await;
            tokio::select! {
                () = self.producer.complete_oldest() => {}
                job = self.worker.next_job(), if self.worker.has_pending() => {
                    self.socket.output.extend_from_slice(&job.unwrap_or_default());
                }
            }
        }
    }
}

/// Waits for events if they are taken, and else only for the news that some were lost.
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

/// A name for the log.
pub(super) fn name_for_log(name: &[u8]) -> String {
    String::from_utf8_lossy(&name[..name.len().min(LOGGED_BYTES_MAX)]).into_owned()
}
