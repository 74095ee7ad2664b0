//! Protobuf. protox and prost-reflect compile the schema; `decode` and `encode` walk its descriptors.

mod builtin;
mod compile;
mod decode;
mod encode;
mod field;
mod well_known;

use prost_reflect::{FileDescriptor, Kind, MessageDescriptor};

use crate::error::listed;
use crate::row::Column;
use crate::{DataError, Decoded, Framed, SchemaError};
pub(crate) use compile::descriptor_set;

/// The JSON member with the fields that the schema lacks, in base64.
const UNKNOWN_FIELDS: &str = "@unknown";

#[derive(Clone)]
pub(crate) struct Protobuf {
    message: MessageDescriptor,
    origin: Origin,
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
    fn new(file: &FileDescriptor, origin: Origin) -> Result<Self, SchemaError> {
        let message =
            file.messages().next().ok_or_else(|| SchemaError::new("the schema defines no message"))?;
        Ok(Self { message, origin })
    }

    pub fn name(&self) -> &str {
        self.message.full_name()
    }

    pub fn with_message(&self, name: &str) -> Result<Self, SchemaError> {
        let name = name.trim_start_matches('.');
        let is_imported = |message: &MessageDescriptor| message.parent_file() != self.message.parent_file();
        let mut all: Vec<_> = self.message.parent_pool().all_messages().collect();
        all.retain(|message| {
            !message.is_map_entry() && (self.origin != Origin::Registry || !is_imported(message))
        });
        all.sort_by_key(is_imported);
        let suffix = format!(".{name}");
        let found: Vec<_> = match all.iter().find(|message| message.full_name() == name) {
            Some(exact) => vec![exact],
            None => all.iter().filter(|message| message.full_name().ends_with(&suffix)).collect(),
        };
        let origin = if self.origin == Origin::Registry { Origin::Registry } else { Origin::FileWithMessage };
        match found[..] {
            [message] => Ok(Self { message: message.clone(), origin }),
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

    /// A descriptor's path alternates between a field of `descriptor.proto` and an index.
    pub fn indexes(&self) -> Vec<usize> {
        self.message.path().iter().skip(1).step_by(2).map(|index| *index as usize).collect()
    }

    pub fn decode(&self, payload: &[u8]) -> Result<Decoded, DataError> {
        decode::decode(&self.message, payload)
    }

    pub fn decode_framed(&self, framed: &Framed<'_>) -> Result<Decoded, DataError> {
        let (indexes, payload) = framed.split_indexes()?;
        if self.origin == Origin::FileWithMessage {
            return self.decode(payload);
        }
        let missing = || DataError::new(format!("the schema has no message at the indexes {indexes:?}"));
        decode::decode(&self.message_at(&indexes).ok_or_else(missing)?, payload)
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
        Some(Column { takes_text: is_text && !field.is_repeated(), takes_null: !field.is_required() })
    }

    /// A descriptor counts each map as a nested message. An index that names a map comes from a writer that counts in the text.
    fn message_at(&self, indexes: &[usize]) -> Option<MessageDescriptor> {
        let (first, nested) = indexes.split_first()?;
        let outermost = self.message.parent_file().messages().nth(*first)?;
        let is_declared = |message: &MessageDescriptor| !message.is_map_entry();
        nested.iter().try_fold(outermost, |parent, &index| {
            parent
                .child_messages()
                .nth(index)
                .filter(is_declared)
                .or_else(|| parent.child_messages().filter(is_declared).nth(index))
        })
    }
}
