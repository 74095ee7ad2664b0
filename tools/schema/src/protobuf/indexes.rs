//! Message indexes: the position of a message in its file, and in each message around it.
//!
//! A descriptor has a nested message for each map and group, and a schema's text need not declare those. Confluent's Java code counts
//! the messages in the registered text. A serializer that registers its own descriptor makes all of them part of that text.

use std::collections::HashSet;

use prost_reflect::prost_types::field_descriptor_proto::Type;
use prost_reflect::prost_types::{DescriptorProto, FileDescriptorProto};
use prost_reflect::{FileDescriptor, MessageDescriptor};

/// A way to count nested messages. The default counts all, as a descriptor does.
#[derive(Default)]
pub(super) struct MessageOrder {
    /// The full names of the messages that are not counted.
    skipped: HashSet<String>,
}

impl MessageOrder {
    /// Counts the messages that a text declares. Only the parser's output tells them apart: there, a declared `map_entry` option is
    /// not interpreted yet.
    pub fn of_text(file: &FileDescriptorProto) -> Self {
        let mut order = Self::default();
        for message in &file.message_type {
            order.skip_implied(file.package(), message);
        }
        order
    }

    /// Returns `None` for a message that is not counted, or is inside such a message.
    pub fn indexes(&self, message: &MessageDescriptor) -> Option<Vec<usize>> {
        let Some(parent) = message.parent_message() else {
            return Some(vec![message.parent_file().messages().position(|other| other == *message)?]);
        };
        let mut indexes = self.indexes(&parent)?;
        indexes.push(self.children(&parent).position(|other| other == *message)?);
        Some(indexes)
    }

    /// Returns `None` for a map's entry too, which is never a whole key or value.
    pub fn message_at(&self, file: &FileDescriptor, indexes: &[usize]) -> Option<MessageDescriptor> {
        let (first, nested) = indexes.split_first()?;
        let outermost = file.messages().nth(*first)?;
        let message = nested.iter().try_fold(outermost, |parent, &index| self.children(&parent).nth(index));
        message.filter(|message| !message.is_map_entry())
    }

    fn children(&self, parent: &MessageDescriptor) -> impl Iterator<Item = MessageDescriptor> {
        parent.child_messages().filter(|child| !self.skipped.contains(child.full_name()))
    }

    fn skip_implied(&mut self, scope: &str, message: &DescriptorProto) {
        let scope =
            if scope.is_empty() { message.name().to_owned() } else { format!("{scope}.{}", message.name()) };
        let groups = message.field.iter().filter(|field| field.r#type() == Type::Group);
        let groups: HashSet<_> = groups.filter_map(|field| field.type_name().rsplit('.').next()).collect();
        for child in &message.nested_type {
            let is_map = child.options.as_ref().is_some_and(|options| options.map_entry());
            if is_map || groups.contains(child.name()) {
                self.skipped.insert(format!("{scope}.{}", child.name()));
            }
            self.skip_implied(&scope, child);
        }
    }
}
