//! Protobuf. protox and prost-reflect compile the schema; `decode` and `encode` walk its descriptors.

mod builtin;
mod compile;
mod decode;
mod encode;
mod field;
mod indexes;
mod well_known;

use std::sync::Arc;

use prost_reflect::{FileDescriptor, Kind, MessageDescriptor};

use crate::error::listed;
use crate::row::Column;
use crate::spreadsheet::Numbers;
use crate::{DataError, Decoded, Framed, SchemaError};
pub(crate) use compile::descriptor_set;
use indexes::MessageOrder;

/// The JSON member with the fields that the schema lacks, in base64.
const UNKNOWN_FIELDS: &str = "@unknown";

#[derive(Clone)]
pub(crate) struct Protobuf {
    message: MessageDescriptor,
    origin: Origin,
    order: Arc<MessageOrder>,
}

#[derive(Clone, Copy, PartialEq)]
enum Origin {
    /// Message indexes cannot name a message of an imported file, so none can be selected.
    Registry,
    File,
    /// The selected message overrides message indexes, because the writer's file may have another order.
    FileWithMessage,
}

impl Protobuf {
    fn new(file: &FileDescriptor, origin: Origin, order: MessageOrder) -> Result<Self, SchemaError> {
        let message =
            file.messages().next().ok_or_else(|| SchemaError::new("the schema defines no message"))?;
        Ok(Self { message, origin, order: order.into() })
    }

    pub fn name(&self) -> &str {
        self.message.full_name()
    }

    pub fn with_message(&self, name: &str) -> Result<Self, SchemaError> {
        let name = name.trim_start_matches('.');
        let is_imported = |message: &MessageDescriptor| message.parent_file() != self.message.parent_file();
        let mut all: Vec<_> = self.message.parent_pool().all_messages().collect();
        let has_indexes =
            |message: &MessageDescriptor| !is_imported(message) && self.order.indexes(message).is_some();
        all.retain(|message| {
            !message.is_map_entry() && (self.origin != Origin::Registry || has_indexes(message))
        });
        all.sort_by_key(is_imported);
        let suffix = format!(".{name}");
        let found: Vec<_> = match all.iter().find(|message| message.full_name() == name) {
            Some(exact) => vec![exact],
            None => all.iter().filter(|message| message.full_name().ends_with(&suffix)).collect(),
        };
        let origin = if self.origin == Origin::Registry { Origin::Registry } else { Origin::FileWithMessage };
        match found[..] {
            [message] => Ok(Self { message: message.clone(), origin, order: Arc::clone(&self.order) }),
            [] => {
                let names = listed(all.iter().map(MessageDescriptor::full_name));
                Err(SchemaError(format!("the schema has no message {name}; it has {names}")))
            }
            _ => {
                let names = listed(found.into_iter().map(MessageDescriptor::full_name));
                Err(SchemaError(format!("several messages are named {name}: {names}")))
            }
        }
    }

    /// Empty for a local file's group, which is never written with an id.
    pub fn indexes(&self) -> Vec<usize> {
        self.order.indexes(&self.message).unwrap_or_default()
    }

    pub fn decode(&self, payload: &[u8]) -> Result<Decoded, DataError> {
        decode::decode(&self.message, payload)
    }

    pub fn decode_framed(&self, framed: &Framed<'_>) -> Result<Decoded, DataError> {
        let (indexes, payload) = framed.split_indexes()?;
        if self.origin == Origin::FileWithMessage {
            return self.decode(payload);
        }
        let message = self.message_at(&indexes)?;
        let counting_maps = MessageOrder::default().message_at(&self.message.parent_file(), &indexes);
        let ambiguity = counting_maps.filter(|other| *other != message).map(|other| {
            format!(
                "it is a {} instead of a {} if its writer counts maps, as Quire 0.1.3 does, and Confluent's Python serializer \
                 with use.latest.version",
                other.full_name(),
                message.full_name()
            )
        });
        Ok(Decoded { ambiguity, ..decode::decode(&message, payload)? })
    }

    pub fn encode(&self, text: &str) -> Result<Vec<u8>, DataError> {
        encode::encode(&self.message, text)
    }

    pub fn column(&self, name: &str) -> Option<Column> {
        let field = field::Field::by_name(&self.message, name)?;
        let is_text = match field.kind() {
            Kind::Message(message) => {
                matches!(message.full_name(), "google.protobuf.StringValue" | "google.protobuf.BytesValue")
            }
            kind => matches!(kind, Kind::String | Kind::Bytes),
        };
        let numbers = match field.kind() {
            Kind::Float | Kind::Double => Numbers::Floating,
            Kind::Message(message) => match message.full_name().strip_prefix("google.protobuf.") {
                Some("FloatValue" | "DoubleValue" | "Value") => Numbers::Floating,
                _ => Numbers::Exact,
            },
            _ => Numbers::Exact,
        };
        Some(Column {
            takes_text: is_text && !field.is_repeated(),
            takes_null: !field.is_required(),
            numbers,
        })
    }

    /// A registry's text shows how its writers count. A local file does not, so it must not leave a choice.
    fn message_at(&self, indexes: &[usize]) -> Result<MessageDescriptor, DataError> {
        let file = self.message.parent_file();
        let in_text = self.order.message_at(&file, indexes);
        let in_descriptor = MessageOrder::default().message_at(&file, indexes);
        match (in_text, in_descriptor) {
            (Some(one), Some(other)) if one != other && self.origin != Origin::Registry => {
                Err(DataError::new(format!(
                    "the indexes {indexes:?} name {}, or {} if the writer counts maps: use its registry, or select the message",
                    one.full_name(),
                    other.full_name()
                )))
            }
            (Some(message), _) | (None, Some(message)) => Ok(message),
            (None, None) => {
                Err(DataError::new(format!("the schema has no message at the indexes {indexes:?}")))
            }
        }
    }
}
