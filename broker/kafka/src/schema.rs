//! Checks an untrusted request or response against its schema first, as the decoder allocates for each count it reads.
//!
//! A [`Schema`] lists a message's fields as Kafka's message definitions do. [`check`] walks the
//! bytes field by field. It rejects lengths and counts that the bytes cannot hold, and counts whose decoded
//! elements would take far more memory than the request itself. Recursion is bounded by the schema's depth.
//!
//! Clients are written against Kafka's parser, which is more lenient than the definitions and our decoder:
//!
//! | Kafka's parser | here |
//! |---|---|
//! | ignores bytes after the last field | they are truncated |
//! | reads any negative length as null | it is rewritten to -1 |
//! | reads a structure behind any marker that is not negative | the marker is rewritten to 1 |
//! | replaces invalid UTF-8 with U+FFFD | the text is rewritten |
//! | reads tagged fields in any order, and ignores the length of a known one | the decoder does the same |

use std::ops::Range;

use bytes::{BufMut, BytesMut};
use kafka_protocol::protocol::StrBytes;
use quire_protocol::limits;

/// Memory that a decoded request may use in addition to four times its length (bytes).
const DECODE_ALLOWANCE_BYTES: usize = 1024 * 1024;
/// Memory that the decoder may use for an unknown tagged field (bytes): one tree node.
const UNKNOWN_TAG_COST: usize = 512;
const RESPONSE_ALLOWANCE: Allowance = Allowance { cost: limits::SOURCE_DECODED_BYTES_MAX, items: usize::MAX };

/// The fields of one request or response.
#[derive(Debug)]
pub struct Schema {
    /// From this version on lengths are varints, and structures end with tagged fields.
    pub flexible_from: i16,
    pub fields: &'static [Field],
}

#[derive(Debug)]
pub struct Field {
    pub name: &'static str,
    pub kind: Kind,
    /// The first version with this field.
    pub since: i16,
    /// The last version with this field.
    pub until: i16,
    /// The first version in which the field may be null.
    pub nullable_from: i16,
    /// The tag number, if it is a tagged field.
    pub tag: Option<u32>,
}

/// A field's wire type.
#[derive(Debug)]
pub enum Kind {
    /// A field with a fixed length of this many bytes.
    Fixed(usize),
    /// A length and text.
    Text,
    /// A length and bytes.
    Bytes,
    Struct(&'static [Field]),
    /// A count and elements; the number is the memory of one decoded element (bytes).
    List(&'static Kind, usize),
}

impl Field {
    const fn new(name: &'static str, kind: Kind) -> Field {
        Field { name, kind, since: 0, until: i16::MAX, nullable_from: i16::MAX, tag: None }
    }

    pub const fn since(self, version: i16) -> Field {
        Field { since: version, ..self }
    }

    pub const fn until(self, version: i16) -> Field {
        Field { until: version, ..self }
    }

    pub const fn nullable_from(self, version: i16) -> Field {
        Field { nullable_from: version, ..self }
    }

    pub const fn tagged(self, tag: u32) -> Field {
        Field { tag: Some(tag), ..self }
    }

    pub fn is_in_version(&self, version: i16) -> bool {
        (self.since..=self.until).contains(&version)
    }
}

pub const fn int8(name: &'static str) -> Field {
    Field::new(name, Kind::Fixed(1))
}

pub const fn int16(name: &'static str) -> Field {
    Field::new(name, Kind::Fixed(2))
}

pub const fn int32(name: &'static str) -> Field {
    Field::new(name, Kind::Fixed(4))
}

pub const fn int64(name: &'static str) -> Field {
    Field::new(name, Kind::Fixed(8))
}

pub const fn uuid(name: &'static str) -> Field {
    Field::new(name, Kind::Fixed(16))
}

pub const fn text(name: &'static str) -> Field {
    Field::new(name, Kind::Text)
}

pub const fn bytes(name: &'static str) -> Field {
    Field::new(name, Kind::Bytes)
}

pub const fn structure(name: &'static str, fields: &'static [Field]) -> Field {
    Field::new(name, Kind::Struct(fields))
}

/// `T` is the type that the decoder allocates for each element.
pub const fn list<T>(name: &'static str, of: &'static Kind) -> Field {
    Field::new(name, Kind::List(of, size_of::<T>()))
}

pub const fn int32_list(name: &'static str) -> Field {
    list::<i32>(name, &Kind::Fixed(4))
}

pub const fn text_list(name: &'static str) -> Field {
    list::<StrBytes>(name, &Kind::Text)
}

/// Why a message must not be decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {why}")]
pub struct SchemaError {
    /// The field at which the check failed.
    pub(super) field: &'static str,
    why: Violation,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum Violation {
    #[error("the request ends in it")]
    Short,
    #[error("it is null, which this version does not allow")]
    Null,
    #[error("its length takes more than five bytes")]
    Varint,
    #[error("it is not UTF-8, and too long once the invalid bytes are replaced")]
    Text,
    #[error("decoding would take far more memory than the request has bytes")]
    Cost,
    #[error("the request has more than {} elements", limits::KAFKA_REQUEST_ITEMS_MAX)]
    Items,
}

/// Checks a request's body, and returns it ready for the decoder. It is copied only to rewrite a field.
pub fn check(schema: &Schema, version: i16, body: BytesMut) -> Result<BytesMut, SchemaError> {
    let allowance = Allowance::of_request(body.len());
    check_within(schema, version, body, allowance)
}

/// Like [`check`], for a response. Its lists describe a whole cluster, so only their memory is limited.
pub(super) fn check_response(schema: &Schema, version: i16, body: BytesMut) -> Result<BytesMut, SchemaError> {
    check_within(schema, version, body, RESPONSE_ALLOWANCE)
}

/// Finds the field of bytes in which an incomplete response ends. Returns the position of its length, and that length.
pub(super) fn find_cut_bytes(schema: &Schema, version: i16, start: &[u8]) -> Option<(Range<usize>, usize)> {
    let mut walk = SchemaWalker::new(start, version, version >= schema.flexible_from, RESPONSE_ALLOWANCE);
    walk.check_fields(schema.fields).err().and(walk.cut_bytes)
}

fn check_within(
    schema: &Schema,
    version: i16,
    mut body: BytesMut,
    allowance: Allowance,
) -> Result<BytesMut, SchemaError> {
    let mut walk = SchemaWalker::new(&body, version, version >= schema.flexible_from, allowance);
    walk.check_fields(schema.fields).map_err(|why| SchemaError { field: walk.field, why })?;
    let end = walk.position();
    let rewrites = walk.rewrites;
    body.truncate(end);
    if rewrites.is_empty() {
        return Ok(body);
    }
    let added: usize = rewrites.iter().map(|rewrite| rewrite.bytes.len()).sum();
    let mut rewritten = BytesMut::with_capacity(end + added);
    let mut copied = 0;
    for BodyPatch { range, bytes } in rewrites {
        rewritten.put_slice(&body[copied..range.start]);
        rewritten.put_slice(&bytes);
        copied = range.end;
    }
    rewritten.put_slice(&body[copied..]);
    Ok(rewritten)
}

/// Returns the length of the tagged fields at the start of `bytes`, treating all as unknown.
pub fn tags_len(bytes: &[u8]) -> Option<usize> {
    if bytes.first() == Some(&0) {
        return Some(1);
    }
    let mut walk = SchemaWalker::new(bytes, 0, true, Allowance { cost: usize::MAX, items: 0 });
    walk.tagged(&[]).ok()?;
    Some(walk.position())
}

pub fn put_varint(bytes: &mut impl BufMut, mut value: u32) {
    while value >= 0x80 {
        bytes.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    bytes.put_u8(value as u8);
}

/// The memory and the list elements that are left for decoding a message.
pub struct Allowance {
    /// Memory (bytes).
    cost: usize,
    /// List elements.
    items: usize,
}

impl Allowance {
    /// Returns the allowance of a request whose body has this length.
    pub fn of_request(len: usize) -> Allowance {
        let cost = len.saturating_mul(4).saturating_add(DECODE_ALLOWANCE_BYTES);
        Allowance { cost, items: limits::KAFKA_REQUEST_ITEMS_MAX }
    }

    /// Charges a list that is decoded into elements of type `T`. Returns whether it fits.
    pub fn admits_list<T>(&mut self, count: usize) -> bool {
        self.charge_list(count, size_of::<T>()).is_ok()
    }

    fn charge_list(&mut self, count: usize, cost: usize) -> Result<(), Violation> {
        self.charge_memory(count.saturating_mul(cost))?;
        self.items = self.items.checked_sub(count).ok_or(Violation::Items)?;
        Ok(())
    }

    fn charge_memory(&mut self, cost: usize) -> Result<(), Violation> {
        self.cost = self.cost.checked_sub(cost).ok_or(Violation::Cost)?;
        Ok(())
    }
}

/// Bytes that replace a range of the body.
struct BodyPatch {
    range: Range<usize>,
    bytes: Vec<u8>,
}

struct SchemaWalker<'a> {
    /// The length of the whole body.
    len: usize,
    rest: &'a [u8],
    version: i16,
    is_flexible: bool,
    /// The replacements to make in the request body, in the order of their byte ranges.
    rewrites: Vec<BodyPatch>,
    allowance: Allowance,
    /// The result of [`find_cut_bytes`].
    cut_bytes: Option<(Range<usize>, usize)>,
    /// The current field, for error messages.
    field: &'static str,
}

impl<'a> SchemaWalker<'a> {
    fn new(body: &'a [u8], version: i16, is_flexible: bool, allowance: Allowance) -> SchemaWalker<'a> {
        SchemaWalker {
            len: body.len(),
            rest: body,
            version,
            is_flexible,
            rewrites: Vec::new(),
            allowance,
            cut_bytes: None,
            field: "request",
        }
    }

    fn position(&self) -> usize {
        self.len - self.rest.len()
    }

    fn check_fields(&mut self, fields: &'static [Field]) -> Result<(), Violation> {
        for field in fields {
            if field.tag.is_none() && field.is_in_version(self.version) {
                self.check_field(field)?;
            }
        }
        if self.is_flexible { self.tagged(fields) } else { Ok(()) }
    }

    fn check_field(&mut self, field: &'static Field) -> Result<(), Violation> {
        self.field = field.name;
        self.check_value(&field.kind, self.version >= field.nullable_from)
    }

    fn check_value(&mut self, kind: &'static Kind, is_nullable: bool) -> Result<(), Violation> {
        match kind {
            Kind::Fixed(len) => self.take(*len).map(|_| ()),
            Kind::Struct(_) if is_nullable && !self.read_marker()? => Ok(()),
            Kind::Struct(fields) => self.check_fields(fields),
            Kind::Text => self.check_string(is_nullable),
            Kind::Bytes => {
                let start = self.position();
                let Some(len) = self.read_length(OTHER_LENGTH_WIDTH, is_nullable)? else { return Ok(()) };
                self.cut_bytes = (len > self.rest.len()).then(|| (start..self.position(), len));
                self.take(len).map(|_| ())
            }
            Kind::List(of, cost) => {
                let Some(count) = self.read_length(OTHER_LENGTH_WIDTH, is_nullable)? else { return Ok(()) };
                // Count at least one byte for each element, or empty elements would be free for the sender.
                let least = min_len(of, self.version, self.is_flexible).max(1);
                if count > self.rest.len() / least {
                    return Err(Violation::Short);
                }
                self.allowance.charge_list(count, *cost)?;
                let name = self.field;
                for _ in 0..count {
                    self.check_value(of, false)?;
                    self.field = name;
                }
                Ok(())
            }
        }
    }

    /// Reads the byte before a nullable structure, and returns whether the structure follows.
    fn read_marker(&mut self) -> Result<bool, Violation> {
        let start = self.position();
        let marker = self.take(1)?[0] as i8;
        if marker == 0 || marker > 1 {
            self.replace_since(start, vec![1])?;
        }
        Ok(marker >= 0)
    }

    fn check_string(&mut self, is_nullable: bool) -> Result<(), Violation> {
        let start = self.position();
        let Some(len) = self.read_length(TEXT_LENGTH_WIDTH, is_nullable)? else { return Ok(()) };
        let given = self.take(len)?;
        if str::from_utf8(given).is_ok() {
            return Ok(());
        }
        // Kafka accepts no longer string, and the replacement can triple its length.
        if len > i16::MAX as usize {
            return Err(Violation::Text);
        }
        let text = String::from_utf8_lossy(given);
        let mut bytes = Vec::new();
        match self.is_flexible {
            true => put_varint(&mut bytes, text.len() as u32 + 1),
            false => bytes.put_i16(i16::try_from(text.len()).map_err(|_| Violation::Text)?),
        }
        bytes.put_slice(text.as_bytes());
        self.replace_since(start, bytes)
    }

    fn tagged(&mut self, fields: &'static [Field]) -> Result<(), Violation> {
        for _ in 0..self.read_varint()? {
            let tag = self.read_varint()?;
            let len = self.read_varint()? as usize;
            match fields.iter().find(|field| field.tag == Some(tag) && field.is_in_version(self.version)) {
                Some(field) => self.check_field(field)?,
                None => {
                    self.allowance.charge_memory(UNKNOWN_TAG_COST)?;
                    self.take(len)?;
                }
            }
        }
        Ok(())
    }

    /// Replaces everything that was read since `start`.
    fn replace_since(&mut self, start: usize, bytes: Vec<u8>) -> Result<(), Violation> {
        self.allowance.charge_memory(size_of::<BodyPatch>() + bytes.len())?;
        self.rewrites.push(BodyPatch { range: start..self.position(), bytes });
        Ok(())
    }

    /// Reads the next length or count; `None` for null.
    fn read_length(&mut self, width: usize, is_nullable: bool) -> Result<Option<usize>, Violation> {
        let length = if self.is_flexible {
            i64::from(self.read_varint()?) - 1
        } else {
            let bytes = self.take(width)?;
            match *bytes {
                [a, b] => i16::from_be_bytes([a, b]).into(),
                [a, b, c, d] => i32::from_be_bytes([a, b, c, d]).into(),
                _ => unreachable!("lengths have two or four bytes"),
            }
        };
        match length {
            0.. => Ok(Some(length as usize)),
            _ if !is_nullable => Err(Violation::Null),
            -1 => Ok(None),
            _ => self.replace_since(self.position() - width, vec![0xff; width]).map(|()| None),
        }
    }

    fn read_varint(&mut self) -> Result<u32, Violation> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.take(1)?[0];
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return if shift == 28 && byte > 0x0f { Err(Violation::Varint) } else { Ok(value) };
            }
        }
        Err(Violation::Varint)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Violation> {
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(Violation::Short)?;
        self.rest = rest;
        Ok(taken)
    }
}

/// The width of a string's length in non-flexible versions (bytes).
const TEXT_LENGTH_WIDTH: usize = 2;
/// The width of any other length (bytes).
const OTHER_LENGTH_WIDTH: usize = 4;

/// Returns the minimum encoded length of a value.
fn min_len(kind: &Kind, version: i16, is_flexible: bool) -> usize {
    match kind {
        Kind::Fixed(len) => *len,
        _ if is_flexible && !matches!(kind, Kind::Struct(_)) => 1,
        Kind::Text => TEXT_LENGTH_WIDTH,
        Kind::Bytes | Kind::List(..) => OTHER_LENGTH_WIDTH,
        Kind::Struct(fields) => {
            let there = fields.iter().filter(|field| field.tag.is_none() && field.is_in_version(version));
            let least: usize = there.map(|field| min_len(&field.kind, version, is_flexible)).sum();
            least + usize::from(is_flexible)
        }
    }
}
