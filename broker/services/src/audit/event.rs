//! An audit event, and its record in JSON. broker/README.md describes the fields.
//!
//! Errors are static texts, because a formatted message may quote a secret. Every other text is cut to a limit.

use std::borrow::Cow;
use std::net::IpAddr;

use bytes::Bytes;
use quire_protocol::{BrokerId, Timestamp};
use serde::Serialize;
use serde_json::{Map, Value};

/// Texts are cut to this length, which is enough for every topic name and every principal.
pub(super) const TEXT_BYTES_MAX: usize = 256;
pub(super) const LIST_ITEMS_MAX: usize = 100;

/// Something that happened on this broker.
#[derive(Debug, Clone)]
pub struct Event {
    pub(super) summary: Summary,
    details: Map<String, Value>,
    is_truncated: bool,
}

/// An event without its details. Events are alike if their summaries are equal.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Summary {
    #[serde(skip)]
    pub(super) kind: Kind,
    #[serde(flatten)]
    pub(super) origin: Origin,
    pub(super) action: Cow<'static, str>,
    pub(super) resource: Option<String>,
    pub(super) result: Outcome,
    pub(super) error: Option<&'static str>,
}

/// The client that caused an event. The broker's own events have none.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Origin {
    pub principal: Option<String>,
    pub address: Option<IpAddr>,
    pub protocol: Option<Protocol>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Native,
    Kafka,
}

/// Decides how a flood is treated. Each kind has its own limits, so a flood of one kind hides no event of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A change that took effect, or may have. It always gets a record of its own.
    Change,
    Login,
    FailedLogin,
    /// A request that was refused or failed, and changed nothing.
    Rejection,
    /// A commit without a membership. Tools reset offsets this way, but consumers without a group also commit this way.
    Commit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Ok,
    /// The client lacks a permission or valid credentials.
    Refused,
    Failed,
    /// The change may or may not have taken effect.
    Unknown,
}

/// How many like events a record stands for, and when the first and the last of them happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Occurrences {
    pub(super) count: u64,
    pub(super) first: Timestamp,
    pub(super) last: Timestamp,
}

#[derive(Serialize)]
struct RecordJson<'a> {
    time: i64,
    broker: u32,
    #[serde(flatten)]
    summary: &'a Summary,
    details: &'a Map<String, Value>,
    count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    since: Option<i64>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    truncated: bool,
}

impl Event {
    /// Creates a successful event. The action must come from a fixed set.
    pub fn new(kind: Kind, action: impl Into<Cow<'static, str>>) -> Event {
        let (origin, action) = (Origin::default(), action.into());
        Summary { kind, origin, action, resource: None, result: Outcome::Ok, error: None }.into()
    }

    pub fn change(action: &'static str) -> Event {
        Event::new(Kind::Change, action)
    }

    pub fn by(mut self, origin: Origin) -> Event {
        let principal = origin.principal.map(|name| self.limit_text(&name));
        let address = origin.address.map(|address| address.to_canonical());
        self.summary.origin = Origin { principal, address, protocol: origin.protocol };
        self
    }

    /// Names the topic, group, user or broker that the event concerns.
    pub fn on(mut self, resource: &str) -> Event {
        self.summary.resource = Some(self.limit_text(resource));
        self
    }

    pub fn without_resource(mut self) -> Event {
        self.summary.resource = None;
        self
    }

    /// Adds a detail, unless it is null or empty.
    pub fn with_detail(mut self, name: &'static str, value: impl Into<Value>) -> Event {
        let mut value = value.into();
        let is_empty = match &value {
            Value::Array(items) => items.is_empty(),
            Value::Object(fields) => fields.is_empty(),
            other => other.is_null(),
        };
        if !is_empty {
            self.limit_value(&mut value);
            self.details.insert(name.to_owned(), value);
        }
        self
    }

    /// Adds a list, and builds no more items than the record needs.
    pub fn with_list<T: Into<Value>>(self, name: &'static str, items: impl IntoIterator<Item = T>) -> Event {
        self.with_detail(name, items.into_iter().take(LIST_ITEMS_MAX + 1).collect::<Value>())
    }

    /// Marks the event as not successful.
    pub fn with_failure(mut self, result: Outcome, error: &'static str) -> Event {
        self.summary.kind = match (self.summary.kind, result) {
            (Kind::Login, _) => Kind::FailedLogin,
            (Kind::Change | Kind::Commit, Outcome::Refused | Outcome::Failed) => Kind::Rejection,
            (kind, _) => kind,
        };
        (self.summary.result, self.summary.error) = (result, Some(error));
        self
    }

    pub(super) fn encode(&self, broker: BrokerId, occurrences: Occurrences) -> Bytes {
        let Occurrences { count, first, last } = occurrences;
        let record = RecordJson {
            time: last.0,
            broker: broker.0,
            summary: &self.summary,
            details: &self.details,
            count,
            since: (count > 1).then_some(first.0),
            truncated: self.is_truncated,
        };
        serde_json::to_vec(&record).expect("all keys are texts").into()
    }

    fn limit_text(&mut self, text: &str) -> String {
        self.is_truncated |= text.len() > TEXT_BYTES_MAX;
        text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
    }

    /// Leaves the keys of objects as they are, because clients do not choose them.
    fn limit_value(&mut self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.limit_text(text),
            Value::Array(items) => {
                self.is_truncated |= items.len() > LIST_ITEMS_MAX;
                items.truncate(LIST_ITEMS_MAX);
                items.iter_mut().for_each(|item| self.limit_value(item));
            }
            Value::Object(fields) => fields.values_mut().for_each(|field| self.limit_value(field)),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
}

impl From<Summary> for Event {
    fn from(summary: Summary) -> Event {
        Event { summary, details: Map::new(), is_truncated: false }
    }
}

impl Origin {
    /// A client that has not logged in.
    pub fn unknown(address: IpAddr, protocol: Protocol) -> Origin {
        Origin { principal: None, address: Some(address), protocol: Some(protocol) }
    }

    pub fn with_principal(&self, principal: &str) -> Origin {
        Origin { principal: Some(principal.to_owned()), ..*self }
    }
}

impl Occurrences {
    pub(super) fn once(at: Timestamp) -> Occurrences {
        Occurrences { count: 1, first: at, last: at }
    }
}
