//! A field in a schema, and its occurrences on the wire.

use prost::encoding::WireType;
use prost_reflect::prost_types::FieldDescriptorProto;
use prost_reflect::prost_types::field_descriptor_proto::{Label, Type};
use prost_reflect::{ExtensionDescriptor, FieldDescriptor, Kind, MessageDescriptor, Syntax};

use crate::DataError;
use crate::limits::DEPTH_MAX;
use crate::wire::Reader;

/// Messages within messages. One level of JSON in a `Struct` takes two.
pub(super) const NESTING_MAX: usize = 2 * DEPTH_MAX + 1;

pub(super) enum Field {
    Declared(FieldDescriptor),
    Extension(ExtensionDescriptor),
}

impl Field {
    pub fn all(message: &MessageDescriptor) -> impl Iterator<Item = Self> {
        message.fields().map(Self::Declared).chain(message.extensions().map(Self::Extension))
    }

    pub fn by_number(message: &MessageDescriptor, number: u32) -> Option<Self> {
        message
            .get_field(number)
            .map(Self::Declared)
            .or_else(|| message.get_extension(number).map(Self::Extension))
    }

    /// A field that every map entry or well-known type of this name has.
    pub fn standard(message: &MessageDescriptor, number: u32) -> Result<Self, DataError> {
        Self::by_number(message, number)
            .ok_or_else(|| DataError::new(format!("{} lacks its field {number}", message.full_name())))
    }

    pub fn by_name(message: &MessageDescriptor, name: &str) -> Option<Self> {
        let declared = message.get_field_by_name(name).or_else(|| message.get_field_by_json_name(name));
        declared.map(Self::Declared).or_else(|| message.get_extension_by_json_name(name).map(Self::Extension))
    }

    pub fn name(&self) -> &str {
        match self {
            Self::Declared(field) => field.name(),
            Self::Extension(extension) => extension.json_name(),
        }
    }

    pub fn kind(&self) -> Kind {
        match self {
            Self::Declared(field) => field.kind(),
            Self::Extension(extension) => extension.kind(),
        }
    }

    pub fn number(&self) -> u32 {
        self.proto().number() as u32
    }

    pub fn oneof(&self) -> Option<i32> {
        self.proto().oneof_index
    }

    pub fn is_required(&self) -> bool {
        self.proto().label() == Label::Required
    }

    pub fn is_repeated(&self) -> bool {
        self.proto().label() == Label::Repeated
    }

    /// Whether an absent field differs from one with the default value.
    pub fn has_presence(&self) -> bool {
        !matches!(self, Self::Declared(field) if !field.supports_presence())
    }

    pub fn is_packable(&self) -> bool {
        self.is_repeated() && !matches!(self.wire_type(), WireType::LengthDelimited | WireType::StartGroup)
    }

    pub fn is_packed(&self) -> bool {
        let is_proto3 =
            matches!(self, Self::Declared(field) if field.parent_file().syntax() == Syntax::Proto3);
        self.is_packable()
            && self.proto().options.as_ref().and_then(|options| options.packed).unwrap_or(is_proto3)
    }

    pub fn map_entry(&self) -> Option<MessageDescriptor> {
        self.kind().as_message().filter(|entry| self.is_repeated() && entry.is_map_entry()).cloned()
    }

    pub fn wire_type(&self) -> WireType {
        if self.proto().r#type() == Type::Group { WireType::StartGroup } else { self.kind().wire_type() }
    }

    fn proto(&self) -> &FieldDescriptorProto {
        match self {
            Self::Declared(field) => field.field_descriptor_proto(),
            Self::Extension(extension) => extension.field_descriptor_proto(),
        }
    }
}

/// One value on the wire: a number, or bytes. The default is every type's default value.
#[derive(Clone, Copy, Default)]
pub(super) struct Occurrence<'a> {
    pub bits: u64,
    pub bytes: &'a [u8],
}

#[derive(Clone, Copy)]
pub(super) struct Tag {
    pub number: u32,
    pub wire_type: WireType,
}

impl Tag {
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, DataError> {
        let key = prost::encoding::decode_key(&mut reader.0);
        let (number, wire_type) =
            key.map_err(|_| DataError::new("the bytes do not continue with a Protobuf field"))?;
        Ok(Self { number, wire_type })
    }

    pub fn read_value<'a>(self, reader: &mut Reader<'a>) -> Result<Occurrence<'a>, DataError> {
        let mut value = Occurrence::default();
        match self.wire_type {
            WireType::Varint => value.bits = reader.varint()?,
            WireType::SixtyFourBit => value.bits = u64::from_le_bytes(reader.array()?),
            WireType::ThirtyTwoBit => value.bits = u32::from_le_bytes(reader.array()?).into(),
            WireType::LengthDelimited => {
                value.bytes = reader.varint().and_then(|length| reader.take(length))?
            }
            WireType::StartGroup => value.bytes = self.read_group(reader)?,
            WireType::EndGroup => return Err(DataError::new("a group ends that has not started")),
        }
        Ok(value)
    }

    fn read_group<'a>(self, reader: &mut Reader<'a>) -> Result<&'a [u8], DataError> {
        let (start, mut length, mut open) = (reader.0, 0, vec![self.number]);
        while let Some(&innermost) = open.last() {
            length = start.len() - reader.0.len();
            let tag = Self::read(reader)?;
            match tag.wire_type {
                WireType::StartGroup if open.len() == DEPTH_MAX => return Err(DataError::too_deep()),
                WireType::StartGroup => open.push(tag.number),
                WireType::EndGroup if tag.number == innermost => open.truncate(open.len() - 1),
                _ => _ = tag.read_value(reader)?,
            }
        }
        Ok(&start[..length])
    }
}
