//! The webhooks of a Pusher app: which hook receives which events.
use toml::{Table, Value};

use super::field;
use crate::hook::HookName;
use crate::value::{Raw, SettingValue};

/// Maximum number of webhooks of an app. Each has its own queue.
const WEBHOOKS_MAX: usize = 16;
const FIELDS: [&str; 5] = ["hook", "events", "channel_prefix", "channel_suffix", "json_data"];
const EVENTS: [&str; 6] = [
    "channel_occupied",
    "channel_vacated",
    "member_added",
    "member_removed",
    "client_event",
    "cache_miss",
];

/// A hook, and the events that it receives.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PusherWebhook {
    /// The name of one of the `hooks`.
    pub hook: HookName,
    /// Pusher's names of the events.
    pub events: Vec<String>,
    /// Only events of channels whose names begin with this.
    pub channel_prefix: String,
    /// Only events of channels whose names end with this.
    pub channel_suffix: String,
    /// Whether the `data` of a client event is a JSON value, as in soketi, instead of a string.
    pub json_data: bool,
}

/// The field `webhooks` of an app.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PusherWebhooks(pub Vec<PusherWebhook>);

impl PusherWebhooks {
    /// Parses the name of a hook, or a list of tables.
    pub(super) fn parse(value: &Value) -> Result<Self, String> {
        if let Some(hook) = HookName::read(Raw::Toml(value)) {
            return Ok(Self(PusherWebhook::for_all_events(hook).into_iter().collect()));
        }
        let tables = value.as_array().filter(|entries| entries.len() <= WEBHOOKS_MAX);
        let tables: Option<Vec<_>> = tables.and_then(|it| it.iter().map(Value::as_table).collect());
        let tables = tables.ok_or_else(|| {
            format!(
                "`webhooks` must be {}, or a list of at most {WEBHOOKS_MAX} tables",
                HookName::ALLOWED
            )
        })?;
        let webhooks: Result<_, _> = tables.into_iter().map(PusherWebhook::from_table).collect();
        webhooks.map(Self).map_err(|reason| format!("an entry of `webhooks`: {reason}"))
    }

    pub(super) fn show(&self) -> Option<Value> {
        match &self.0[..] {
            [] => HookName::default().show(),
            [one] if PusherWebhook::for_all_events(one.hook.clone()).as_ref() == Some(one) => {
                one.hook.show()
            }
            all => Some(Value::Array(all.iter().map(PusherWebhook::to_toml).collect())),
        }
    }
}

impl PusherWebhook {
    /// A webhook without filters; `None` if the name is empty.
    pub fn for_all_events(hook: HookName) -> Option<Self> {
        let events = EVENTS.map(str::to_owned).into();
        hook.get().is_some().then(|| Self { hook, events, ..Self::default() })
    }

    /// Whether the hook receives this event of this channel.
    pub fn wants(&self, event: &str, channel: &str) -> bool {
        self.events.iter().any(|wanted| wanted == event)
            && channel.starts_with(&self.channel_prefix)
            && channel.ends_with(&self.channel_suffix)
    }

    fn from_table(table: &Table) -> Result<Self, String> {
        if let Some(other) = table.keys().find(|key| !FIELDS.contains(&key.as_str())) {
            return Err(format!("it has no field `{other}`, only `{}`", FIELDS.join("`, `")));
        }
        let all = Self::for_all_events(field(table, "hook")?).ok_or("`hook` is missing")?;
        let events = field::<Option<Vec<String>>>(table, "events")?.unwrap_or(all.events);
        if events.is_empty() || events.iter().any(|event| !EVENTS.contains(&event.as_str())) {
            return Err(format!("`events` must list some of {}", EVENTS.join(", ")));
        }
        Ok(Self {
            hook: all.hook,
            events,
            channel_prefix: field(table, "channel_prefix")?,
            channel_suffix: field(table, "channel_suffix")?,
            json_data: field(table, "json_data")?,
        })
    }

    fn to_toml(&self) -> Value {
        let Self { hook, events, channel_prefix, channel_suffix, json_data } = self;
        let values = [
            hook.show(),
            events.show(),
            channel_prefix.show(),
            channel_suffix.show(),
            json_data.show(),
        ];
        let fields = FIELDS.into_iter().zip(values);
        Value::Table(fields.filter_map(|(name, value)| Some((name.to_owned(), value?))).collect())
    }
}
