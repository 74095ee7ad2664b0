//! The messages of OTLP that carry spans, with the fields that are used here.
#![allow(missing_docs, reason = "the OTLP specification describes each field")]

use std::time::SystemTime;

use prost::Message;

use super::parent::TraceParent;

pub const KIND_SERVER: i32 = 2;
pub const KIND_PRODUCER: i32 = 4;
const STATUS_ERROR: i32 = 2;

#[derive(Clone, PartialEq, Message)]
pub struct Request {
    #[prost(message, repeated, tag = "1")]
    pub resource_spans: Vec<ResourceSpans>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ResourceSpans {
    #[prost(message, optional, tag = "1")]
    pub resource: Option<Resource>,
    #[prost(message, repeated, tag = "2")]
    pub scope_spans: Vec<ScopeSpans>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Resource {
    #[prost(message, repeated, tag = "1")]
    pub attributes: Vec<Attribute>,
}

#[derive(Clone, PartialEq, Message)]
pub struct ScopeSpans {
    #[prost(message, optional, tag = "1")]
    pub scope: Option<Scope>,
    #[prost(message, repeated, tag = "2")]
    pub spans: Vec<Span>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Scope {
    #[prost(string, tag = "1")]
    pub name: String,
}

#[derive(Clone, PartialEq, Message)]
pub struct Span {
    #[prost(bytes = "vec", tag = "1")]
    pub trace_id: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub span_id: Vec<u8>,
    #[prost(string, tag = "3")]
    pub trace_state: String,
    #[prost(bytes = "vec", tag = "4")]
    pub parent_span_id: Vec<u8>,
    #[prost(string, tag = "5")]
    pub name: String,
    #[prost(int32, tag = "6")]
    pub kind: i32,
    #[prost(fixed64, tag = "7")]
    pub start_time_unix_nano: u64,
    #[prost(fixed64, tag = "8")]
    pub end_time_unix_nano: u64,
    #[prost(message, repeated, tag = "9")]
    pub attributes: Vec<Attribute>,
    #[prost(message, optional, tag = "15")]
    pub status: Option<Status>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Status {
    #[prost(string, tag = "2")]
    pub message: String,
    #[prost(int32, tag = "3")]
    pub code: i32,
}

#[derive(Clone, PartialEq, Message)]
pub struct Attribute {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(message, optional, tag = "2")]
    pub value: Option<Value>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Value {
    #[prost(string, optional, tag = "1")]
    pub text: Option<String>,
    #[prost(int64, optional, tag = "3")]
    pub number: Option<i64>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Response {
    #[prost(message, optional, tag = "1")]
    pub partial_success: Option<PartialSuccess>,
}

#[derive(Clone, PartialEq, Message)]
pub struct PartialSuccess {
    #[prost(int64, tag = "1")]
    pub rejected_spans: i64,
    #[prost(string, tag = "2")]
    pub error_message: String,
}

impl Request {
    pub fn new(attributes: Vec<Attribute>, spans: Vec<Span>) -> Request {
        let scope_spans = vec![ScopeSpans { scope: Some(Scope { name: "quire".to_owned() }), spans }];
        Request {
            resource_spans: vec![ResourceSpans { resource: Some(Resource { attributes }), scope_spans }],
        }
    }
}

impl Span {
    /// Starts a span that is named by OpenTelemetry's messaging conventions and belongs to no trace yet.
    pub fn begin(kind: i32, operation: &str, topic: &str) -> Span {
        let attributes = vec![
            Attribute::text("messaging.system", "quire"),
            Attribute::text("messaging.operation.name", operation),
            Attribute::text("messaging.destination.name", topic),
        ];
        let name = format!("{operation} {topic}");
        Span { name, kind, start_time_unix_nano: now(), attributes, ..Span::default() }
    }

    /// Sets the trace id, span id and parent span id.
    #[must_use]
    pub fn identified(self, own: TraceParent, parent: Option<TraceParent>) -> Span {
        let parent_span_id = parent.map(|parent| parent.span.to_vec()).unwrap_or_default();
        Span { trace_id: own.trace.to_vec(), span_id: own.span.to_vec(), parent_span_id, ..self }
    }

    pub fn end(&mut self, error: Option<&str>) {
        self.end_time_unix_nano = now().max(self.start_time_unix_nano);
        self.status = error.map(|message| Status { message: message.to_owned(), code: STATUS_ERROR });
    }
}

impl Attribute {
    pub fn text(key: &str, text: impl Into<String>) -> Attribute {
        Attribute { key: key.to_owned(), value: Some(Value { text: Some(text.into()), number: None }) }
    }

    pub fn number(key: &str, number: u64) -> Attribute {
        Attribute { key: key.to_owned(), value: Some(Value { text: None, number: Some(number as i64) }) }
    }
}

fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes come from the Python package opentelemetry-proto.
    #[test]
    fn a_request_has_the_bytes_that_opentelemetry_writes() {
        let span = Span {
            trace_id: vec![1; 16],
            span_id: vec![2; 8],
            trace_state: "a=b".into(),
            parent_span_id: vec![3; 8],
            name: "n".into(),
            kind: KIND_SERVER,
            start_time_unix_nano: 4,
            end_time_unix_nano: 5,
            attributes: vec![Attribute::number("i", 0)],
            status: Some(Status { message: "m".into(), code: STATUS_ERROR }),
        };
        assert_eq!(
            quire_base::hex::hex(&Request::new(vec![Attribute::text("r", "")], vec![span]).encode_to_vec()),
            "0a6a0a090a070a017212020a00125d0a070a05717569726512520a100101010101010101010101010101010112\
             0802020202020202021a03613d62220803030303030303032a016e300239040000000000000041050000000000\
             00004a070a0169120218007a0512016d1802"
        );
    }
}
