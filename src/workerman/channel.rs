//! One connection of a Channel client: its events go over the bus, its jobs through the store's queues.
//!
//! No command has an answer. A script may send one and end at once, so all that has come is carried out, also after the
//! end of the connection. The publisher's node makes the frame of an event or a job, and other nodes only copy it.
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::body::FrameBody;
use super::frame;
use super::sending::SentJobs;
use super::value::PhpValue;
use super::working::QueueWorker;
use crate::bus::{Bus, BusDelivery, BusSpace, BusSubscriber, BusTopic};
use crate::memory::Memory;
use crate::ports::{PortConnection, PortSeat, PortService, PortWire, WireError, WireNews};
use crate::protocol::value::QueueName;
use crate::store::Store;

/// How long a leaving node tries to bring jobs into their queues, and to tell the store of those that workers got.
const LAST_TIME: Duration = Duration::from_secs(5);
/// Bytes of a name that the log shows.
const SHOWN_BYTES_MAX: usize = 64;

/// Speaks Channel.
#[derive(Debug)]
pub struct ChannelService {
    bus: Bus,
    store: Store,
    memory: Memory,
}

impl ChannelService {
    /// Sends events over this bus, and keeps jobs in this store.
    pub fn new(bus: Bus, store: Store, memory: Memory) -> Self {
        Self { bus, store, memory }
    }
}

impl PortService for ChannelService {
    /// A script that was turned away would never know. Other clients don't block while they wait.
    const PATIENCE: Duration = Duration::from_secs(60);

    async fn serve(self: Arc<Self>, connection: PortConnection) -> Result<(), WireError> {
        let PortConnection { wire, seat } = connection;
        let mut client = ChannelClient {
            bus: &self.bus,
            seat: &seat,
            wire,
            subscriber: None,
            is_unsettled: false,
            deliveries: Vec::new(),
            sent: SentJobs::new(&self.store, &seat, &self.memory),
            worker: QueueWorker::new(&self.store, &seat, &self.memory),
            last_moment: None,
        };
        let end = client.converse().await;
        client.finish(end).await
    }
}

struct ChannelClient<'a> {
    bus: &'a Bus,
    seat: &'a PortSeat,
    wire: PortWire,
    subscriber: Option<BusSubscriber>,
    /// Whether it has a subscription that other nodes may not know yet.
    is_unsettled: bool,
    deliveries: Vec<BusDelivery>,
    sent: SentJobs<'a>,
    worker: QueueWorker<'a>,
    /// When a leaving node gives up.
    last_moment: Option<Instant>,
}

/// What a command does with each of its channels.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ChannelVerb {
    Subscribe,
    Unsubscribe,
    Publish,
    PublishToOne,
    Watch,
    Unwatch,
    Enqueue,
}

impl ChannelClient<'_> {
    async fn converse(&mut self) -> Result<(), WireError> {
        loop {
            self.confirm_written().await;
            // The output must become empty for a job to count as written.
            let takes_events = !self.wire.is_backed_up() && !self.worker.has_unwritten();
            // Every arm is cancel-safe.
            tokio::select! {
                news = self.wire.exchange(true) => match news? {
                    WireNews::Read => self.obey_all().await?,
                    WireNews::Written => {}
                    WireNews::Ended => return Ok(()),
                    WireNews::Closing => {
                        self.last_moment = Some(Instant::now() + LAST_TIME);
                        self.wire.read_rest();
                        return Ok(());
                    }
                },
                () = news_of(self.subscriber.as_ref(), takes_events) => self.pass_events_on()?,
                () = self.sent.finish_first(), if !self.sent.is_empty() => {}
                job = self.worker.next_job(), if self.worker.has_errands() => {
                    self.wire.output.extend_from_slice(&job.unwrap_or_default());
                }
            }
        }
    }

    /// Carries out the last commands, and leaves no job in between.
    async fn finish(mut self, end: Result<(), WireError>) -> Result<(), WireError> {
        self.worker.resign();
        let end = end.and(self.obey_all().await);
        if self.last_moment.is_some() {
            let _cut_off = self.pass_events_on();
            let _unread = timeout(LAST_TIME / 5, self.wire.flush()).await;
        }
        self.worker.conclude_jobs(self.last_moment.is_some() && self.wire.has_written_all());
        let Self { subscriber, mut sent, mut worker, last_moment, .. } = self;
        drop(subscriber);
        let sending = async {
            last_moment.inspect(|end| sent.hurry(*end));
            while !sent.is_empty() {
                sent.finish_first().await;
            }
        };
        let working = timeout(LAST_TIME, async {
            while worker.has_errands() {
                worker.next_job().await;
            }
        });
        let (_late, ()) = tokio::join!(working, sending);
        end
    }

    async fn confirm_written(&mut self) {
        if self.worker.has_unwritten() {
            self.wire.write_at_once().await;
            if self.wire.output.is_empty() {
                self.worker.conclude_jobs(self.wire.has_written_all());
            }
        }
    }

    fn pass_events_on(&mut self) -> Result<(), WireError> {
        let Some(subscriber) = &self.subscriber else { return Ok(()) };
        let taken = subscriber.take(&mut self.deliveries);
        for BusDelivery { message, .. } in self.deliveries.drain(..) {
            // The client throws at an event of a channel that it has left.
            if subscriber.has(topic(message.name())) {
                self.wire.output.extend_from_slice(message.payload());
            }
        }
        taken.map_err(|why| WireError::Refused { reason: "events_lost", detail: why.to_string() })
    }

    async fn obey_all(&mut self) -> Result<(), WireError> {
        while let Some(body) = frame::take(&mut self.wire.input)? {
            // An empty body is a ping.
            if !body.is_empty() {
                self.seat.count_commands(1);
                if let Err(cause) = self.obey(&body).await {
                    self.seat.refuse("bad_request", format_args!("a frame is ignored: {cause}"));
                }
            }
        }
        Ok(())
    }

    async fn obey(&mut self, body: &[u8]) -> Result<(), &'static str> {
        let body = FrameBody::read(body).ok_or("its body is no serialized array")?;
        let verb = match body.kind.and_then(PhpValue::string).unwrap_or_default() {
            b"reserve" => {
                self.worker.reserve();
                return Ok(());
            }
            b"subscribe" => ChannelVerb::Subscribe,
            b"unsubscribe" => ChannelVerb::Unsubscribe,
            b"publish" => ChannelVerb::Publish,
            b"publishLoop" => ChannelVerb::PublishToOne,
            b"watch" => ChannelVerb::Watch,
            b"unwatch" => ChannelVerb::Unwatch,
            b"enqueue" => ChannelVerb::Enqueue,
            _ => return Err("its `type` is none that Channel has"),
        };
        let channels =
            body.channels.and_then(PhpValue::elements).ok_or("`channels` is no array")?;
        for channel in channels {
            if let Err(cause) = self.obey_for(verb, channel, body.data).await {
                let name = shown(&channel.name().unwrap_or_default());
                let reason = if verb == ChannelVerb::Enqueue { "job_lost" } else { "bad_request" };
                self.seat
                    .refuse(reason, format_args!("a command for `{name}` is ignored: {cause}"));
            }
            // A frame may name very many channels.
            tokio::task::consume_budget().await;
        }
        Ok(())
    }

    async fn obey_for(
        &mut self,
        verb: ChannelVerb,
        channel: PhpValue<'_>,
        data: Option<PhpValue<'_>>,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let name = channel.name().ok_or("the name is no string and no number")?;
        let delivery = |kind| {
            let frame = frame::delivery(kind, channel.text, data.unwrap_or(PhpValue::NULL));
            frame.ok_or("`data` has a reference to something outside it")
        };
        match verb {
            ChannelVerb::Subscribe => {
                let subscriber = self.subscriber.get_or_insert_with(|| self.bus.subscriber());
                self.is_unsettled |= subscriber.subscribe(topic(&name))?;
            }
            ChannelVerb::Unsubscribe => {
                self.subscriber.as_mut().map(|subscriber| subscriber.unsubscribe(topic(&name)));
            }
            ChannelVerb::Publish => {
                self.await_bus().await;
                self.bus.publish(BusSpace::Workerman, &name, &delivery("event")?)?;
            }
            ChannelVerb::PublishToOne => {
                self.await_bus().await;
                self.bus.publish_to_one(BusSpace::Workerman, &name, &delivery("event")?)?;
            }
            ChannelVerb::Watch => self.worker.watch(QueueName::new(&name)?)?,
            ChannelVerb::Unwatch => self.worker.unwatch(&QueueName::new(&name)?),
            ChannelVerb::Enqueue => {
                let queue = QueueName::new(&name)?;
                self.settle().await;
                self.await_room_for_job().await;
                self.sent.send(queue, delivery("queue")?.into());
            }
        }
        Ok(())
    }

    /// A process often subscribes and then asks others to answer there. All nodes must know it before the question goes.
    async fn settle(&mut self) {
        if std::mem::take(&mut self.is_unsettled) {
            self.bus.settle().await;
        }
    }

    async fn await_bus(&mut self) {
        self.settle().await;
        if !self.bus.has_room() {
            self.bus.room().await;
        }
    }

    /// Meanwhile the store still hears of the jobs that this connection has got, so that none is given out twice.
    async fn await_room_for_job(&mut self) {
        self.last_moment.inspect(|end| self.sent.hurry(*end));
        while !self.sent.has_room() {
            self.confirm_written().await;
            tokio::select! {
                () = self.sent.finish_first() => {}
                job = self.worker.next_job(), if self.worker.has_errands() => {
                    self.wire.output.extend_from_slice(&job.unwrap_or_default());
                }
            }
        }
    }
}

/// Waits for events if they are taken, and else only for the news that some were lost.
async fn news_of(subscriber: Option<&BusSubscriber>, takes_events: bool) {
    match subscriber {
        Some(subscriber) if takes_events => subscriber.ready().await,
        Some(subscriber) => drop(subscriber.cut_off().await),
        None => std::future::pending().await,
    }
}

fn topic(name: &[u8]) -> BusTopic<'_> {
    BusTopic::name(BusSpace::Workerman, name)
}

/// A name for the log.
pub(super) fn shown(name: &[u8]) -> String {
    String::from_utf8_lossy(&name[..name.len().min(SHOWN_BYTES_MAX)]).into_owned()
}
