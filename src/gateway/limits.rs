//! Limits of users, client addresses and namespaces, however many sockets clients use. They bound the
//! connections of a user or address, and the commands and publications a second of a user, address or
//! namespace. Each node counts only what comes to itself.
//!
//! Each connection has an [`Allowance`]. The handshake makes it ([`Meters::arrive`]), and the connection's
//! session keeps it until it ends. The gateway asks it three times:
//!
//! - [`Allowance::sign_in`] when a connect command has named the user. If the user has too many connections,
//!   this one is closed with 3504, after which SDKs stay away. If the user connects too often, it is closed
//!   with 3013, after which they come back later.
//! - [`Allowance::command`] for each command, beside the connection's own bucket. If it is [`Over`], the
//!   connection is closed with 3013.
//! - [`Allowance::request`] before a command is carried out. It counts publications, and requests that
//!   concern a namespace. If it is [`Over`], the answer is error 111, after which SDKs may try again.
//!
//! An [`Over`] is counted and logged before it is returned. Its text is for the client.
use std::collections::HashMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use arc_swap::ArcSwap;
use tokio::time::Instant;

use super::refusals::Refusals;
use crate::config::channels::Channels;
use crate::config::quota::Quota;
use crate::protocol::channel::Channel;
use crate::protocol::client::command::Method;
use crate::tasks::lock;

mod namespaces;
mod over;
mod rate;

use namespaces::Namespaces;
pub use over::Over;
use over::{What, Whose};
use rate::{Rate, Rates};

/// With fewer meters, the gateway doesn't look for idle ones.
const SWEEP_LEN_MIN: usize = 1024;

/// The limits of users and addresses. Namespaces have limits of their own among their options.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Quotas {
    /// The limits of one user.
    pub user: Quota,
    /// The limits of one client address. An IPv6 network of 64 bits counts as one address.
    pub address: Quota,
    /// New connections of the node a second; 0 = no limit.
    pub connects_per_second: u32,
}

/// Counts what each user and address sends to this node, and what each namespace gets.
#[derive(Debug)]
pub struct Meters {
    limits: ArcSwap<PresentLimits>,
    started: Instant,
    connects: Rate,
    refusals: Arc<Refusals>,
    people: Mutex<People>,
}

/// The limits that hold now.
#[derive(Debug)]
struct PresentLimits {
    quotas: Quotas,
    namespaces: Namespaces,
}

/// The meters of users and addresses. There are no more than there were connections in the last seconds, and
/// as many again that are idle.
#[derive(Debug, Default)]
struct People {
    meters: HashMap<Subject, Arc<SubjectMeter>>,
    sweep_len: usize,
}

/// Counts the connections of one user or address, and what they send. It outlives them until its rates have
/// recovered: otherwise, connecting again would reset them.
#[derive(Debug)]
struct SubjectMeter {
    subject: Subject,
    connections: AtomicU32,
    connects: Rate,
    flow: Rates,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Subject {
    User(Arc<str>),
    Address(IpAddr),
    /// An app whose clients speak another protocol.
    App(Arc<str>),
}

/// The limits of one connection, by its address and its user; see the module. Empty if nothing is limited.
#[derive(Debug, Default)]
pub struct Allowance(Option<Box<Seats>>);

#[derive(Debug)]
struct Seats {
    meters: Arc<Meters>,
    address: Option<Arc<SubjectMeter>>,
    user: Option<Arc<SubjectMeter>>,
    app: Option<Arc<SubjectMeter>>,
}

impl Meters {
    pub(super) fn new(quotas: Quotas, channels: &Channels, refusals: Arc<Refusals>) -> Self {
        let limits = PresentLimits { quotas, namespaces: Namespaces::new(channels) };
        Self {
            limits: ArcSwap::from_pointee(limits),
            started: Instant::now(),
            connects: Rate::default(),
            refusals,
            people: Mutex::default(),
        }
    }

    /// Sets other limits. Connections and commands of users and addresses still count. A connection that came
    /// when nothing was limited isn't counted.
    pub(super) fn set_limits(&self, quotas: Quotas, channels: &Channels) {
        self.limits
            .store(Arc::new(PresentLimits { quotas, namespaces: Namespaces::new(channels) }));
    }

    /// Lets a connection in from an address.
    pub fn arrive(self: &Arc<Self>, from: IpAddr) -> Result<Allowance, Over> {
        let limits = self.limits.load();
        let Quotas { user, address, connects_per_second: max } = &limits.quotas;
        if !self.connects.take(self.now(), *max) {
            let over = Over { whose: Whose::Node, what: What::Connects, max: *max };
            return Err(self.refuse(over, &"all clients"));
        }
        if !user.limits() && !address.limits() && !limits.namespaces.limit() {
            return Ok(Allowance::default());
        }
        let address = match address.limits() {
            true => Some(self.enter(Subject::Address(network(from)), address)?),
            false => None,
        };
        Ok(Allowance(Some(Box::new(Seats {
            meters: self.clone(),
            address,
            user: None,
            app: None,
        }))))
    }

    /// Counts a connection as one of an app that may have `connections_max`; 0 = no limit.
    pub(super) fn enter_app(
        self: &Arc<Self>,
        allowance: &mut Allowance,
        app: &str,
        connections_max: u32,
    ) -> Result<(), Over> {
        if connections_max > 0 {
            let quota = Quota { connections_max, ..Quota::default() };
            let meter = self.enter(Subject::App(app.into()), &quota)?;
            let none =
                || Box::new(Seats { meters: self.clone(), address: None, user: None, app: None });
            allowance.0.get_or_insert_with(none).app = Some(meter);
        }
        Ok(())
    }

    /// Counts a new connection of a user, address or app.
    fn enter(&self, subject: Subject, quota: &Quota) -> Result<Arc<SubjectMeter>, Over> {
        let now = self.now();
        let meter = lock(&self.people).meter(subject, now);
        if !meter.connects.take(now, quota.connects_per_second) {
            return Err(self.over(&meter, What::Connects, quota.connects_per_second));
        }
        let max = Some(quota.connections_max).filter(|max| *max > 0);
        let more = |count: u32| max.is_none_or(|max| count < max).then(|| count + 1);
        match meter.connections.fetch_update(Ordering::Relaxed, Ordering::Relaxed, more) {
            Ok(_) => Ok(meter),
            Err(_) => Err(self.over(&meter, What::Connections, quota.connections_max)),
        }
    }

    /// Counts the end of a connection.
    fn leave(&self, meter: Arc<SubjectMeter>) {
        meter.connections.fetch_sub(1, Ordering::Relaxed);
        let subject = meter.subject.clone();
        drop(meter);
        lock(&self.people).forget(&subject, self.now());
    }

    fn take_in_namespace(&self, channel: &str, publishes: bool) -> Result<(), Over> {
        let limits = self.limits.load();
        if !limits.namespaces.limit() {
            return Ok(());
        }
        // An invalid channel name is refused later, for that reason.
        let Ok(channel) = Channel::parse(channel) else { return Ok(()) };
        let taken = limits.namespaces.take(&channel, publishes, self.now());
        taken.map_err(|(table, what, max)| {
            let over = Over { whose: Whose::Namespace, what, max };
            self.refuse(over, &format_args!("[{table}]"))
        })
    }

    fn over(&self, meter: &SubjectMeter, what: What, max: u32) -> Over {
        let whose = match meter.subject {
            Subject::User(_) => Whose::User,
            Subject::Address(_) => Whose::Address,
            Subject::App(_) => Whose::App,
        };
        self.refuse(Over { whose, what, max }, &meter.subject)
    }

    fn refuse(&self, over: Over, subject: &dyn fmt::Display) -> Over {
        self.refusals.note(over.cause(), || format!("{subject}: {over}"));
        over
    }

    /// Nanoseconds since the start: 64 bits have room for centuries.
    fn now(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }
}

impl People {
    fn meter(&mut self, subject: Subject, now: u64) -> Arc<SubjectMeter> {
        if self.meters.len() >= self.sweep_len.max(SWEEP_LEN_MIN) {
            self.meters.retain(|_, meter| !is_idle(meter, now));
            self.sweep_len = 2 * self.meters.len();
            self.meters.shrink_to(self.sweep_len);
        }
        let meter = self.meters.entry(subject);
        meter.or_insert_with_key(|subject| Arc::new(SubjectMeter::new(subject.clone()))).clone()
    }

    fn forget(&mut self, subject: &Subject, now: u64) {
        if self.meters.get(subject).is_some_and(|meter| is_idle(meter, now)) {
            self.meters.remove(subject);
        }
    }
}

/// The address that counts for a client. In an IPv6 network, a client has as many addresses as it likes, so
/// only the network counts.
pub fn network(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(v6) => {
            let [a, b, c, d, ..] = v6.segments();
            std::net::Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        v4 => v4,
    }
}

/// Whether no connection uses the meter, and a new meter would allow no more than this one.
fn is_idle(meter: &Arc<SubjectMeter>, now: u64) -> bool {
    let rates = [&meter.connects, &meter.flow.commands, &meter.flow.publications];
    Arc::strong_count(meter) == 1 && rates.iter().all(|rate| rate.is_rested(now))
}

impl SubjectMeter {
    fn new(subject: Subject) -> Self {
        let (connects, flow) = (Rate::default(), Rates::default());
        Self { subject, connections: AtomicU32::new(0), connects, flow }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(user) => write!(f, "user {user}"),
            Self::Address(address) => write!(f, "address {address}"),
            Self::App(app) => write!(f, "app {app}"),
        }
    }
}

impl Allowance {
    /// Notes the client's user. Clients without a user id don't count as one user: they have only the limits
    /// of their address.
    pub fn sign_in(&mut self, user: &Arc<str>) -> Result<(), Over> {
        let Some(seats) = &mut self.0 else { return Ok(()) };
        let quota = seats.meters.limits.load().quotas.user;
        if quota.limits() && !user.is_empty() && seats.user.is_none() {
            seats.user = Some(seats.meters.enter(Subject::User(user.clone()), &quota)?);
        }
        Ok(())
    }

    /// Counts a command.
    pub fn command(&self) -> Result<(), Over> {
        let Some(seats) = &self.0 else { return Ok(()) };
        seats.take(What::Commands, |flow| &flow.commands, |quota| quota.commands_per_second)
    }

    /// Counts a publication, or another request that concerns a namespace.
    pub fn request(&self, method: &Method<'_>) -> Result<(), Over> {
        let Some(seats) = &self.0 else { return Ok(()) };
        let channel = match method {
            Method::Publish(publish) => return self.publication(&publish.channel),
            Method::Subscribe(subscribe) => &subscribe.channel,
            Method::Presence(presence) | Method::PresenceStats(presence) => &presence.channel,
            Method::History(history) => &history.channel,
            // The other commands leave a channel, or concern none.
            _ => return Ok(()),
        };
        seats.meters.take_in_namespace(channel, false)
    }

    /// Counts a publication.
    pub fn publication(&self, channel: &str) -> Result<(), Over> {
        let Some(seats) = &self.0 else { return Ok(()) };
        let per_second = |quota: &Quota| quota.publications_per_second;
        seats.take(What::Publications, |flow| &flow.publications, per_second)?;
        seats.meters.take_in_namespace(channel, true)
    }

    /// Counts a subscription that a client asks for without a command of its own.
    pub fn subscription(&self, channel: &str) -> Result<(), Over> {
        let Some(seats) = &self.0 else { return Ok(()) };
        seats.meters.take_in_namespace(channel, false)
    }
}

impl Seats {
    fn take(
        &self,
        what: What,
        rate: fn(&Rates) -> &Rate,
        per_second: fn(&Quota) -> u32,
    ) -> Result<(), Over> {
        let Quotas { user, address, .. } = self.meters.limits.load().quotas;
        for (meter, quota) in [(&self.address, &address), (&self.user, &user)] {
            let (Some(meter), max) = (meter, per_second(quota)) else { continue };
            if max > 0 && !rate(&meter.flow).take(self.meters.now(), max) {
                return Err(self.meters.over(meter, what, max));
            }
        }
        Ok(())
    }
}

impl Drop for Seats {
    fn drop(&mut self) {
        for meter in [self.address.take(), self.user.take(), self.app.take()].into_iter().flatten()
        {
            self.meters.leave(meter);
        }
    }
}

#[cfg(test)]
mod tests;
