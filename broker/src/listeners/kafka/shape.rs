//! Checks the shape of a request before it is decoded: strangers send it, and its decoder allocates memory for each count
//! that it reads.
//!
//! A [`Shape`] lists a request's fields as Kafka's message definitions do (`shapes/`). [`walk`] goes through the bytes field
//! by field without allocating. It returns an error for a length or a count that the bytes cannot hold, and for counts whose
//! decoded elements would take far more memory than the request itself. Nesting is as deep as the table, no deeper.

use std::str;

use quire_protocol::limits;

/// Memory that a decoded request may take beside four times its length (bytes).
const COST_BYTES_FREE: usize = 1024 * 1024;
/// Most tagged fields of one structure that the table does not have.
const UNKNOWN_TAGS_MAX: u32 = 64;
/// Memory that the decoder may take for one of them (bytes): a node of a tree.
const UNKNOWN_TAG_COST: usize = 512;

/// The fields of one request.
#[derive(Debug)]
pub(super) struct Shape {
    /// From this version on lengths are varints, and structures end with tagged fields.
    pub(super) flexible_from: i16,
    pub(super) fields: &'static [Field],
}

/// One field of a structure.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    /// The first version that has it.
    pub(super) since: i16,
    /// The last version that has it.
    pub(super) until: i16,
    /// The first version in which it may be null.
    pub(super) nullable_from: i16,
    /// Its number, if it is a tagged field.
    pub(super) tag: Option<u32>,
}

/// What a field holds.
#[derive(Debug)]
pub(super) enum Kind {
    /// So many bytes.
    Fixed(usize),
    /// A length and text.
    Text,
    /// A length and bytes.
    Bytes,
    /// Fields one after another.
    Struct(&'static [Field]),
    /// A count and elements, each of which takes so many bytes of memory once it is decoded.
    List(&'static Kind, usize),
}

impl Field {
    const fn new(name: &'static str, kind: Kind) -> Field {
        Field { name, kind, since: 0, until: i16::MAX, nullable_from: i16::MAX, tag: None }
    }

    pub(super) const fn since(self, version: i16) -> Field {
        Field { since: version, ..self }
    }

    pub(super) const fn until(self, version: i16) -> Field {
        Field { until: version, ..self }
    }

    pub(super) const fn nullable_from(self, version: i16) -> Field {
        Field { nullable_from: version, ..self }
    }

    pub(super) const fn tagged(self, tag: u32) -> Field {
        Field { tag: Some(tag), ..self }
    }

    pub(super) fn is_in(&self, version: i16) -> bool {
        (self.since..=self.until).contains(&version)
    }
}

pub(super) const fn int8(name: &'static str) -> Field {
    Field::new(name, Kind::Fixed(1))
}

pub(super) const fn int16(name: &'static str) -> Field {
    Field::new(name, Kind::Fixed(2))
}

pub(super) const fn int32(name: &'static str) -> Field {
    Field::new(name, Kind::Fixed(4))
}

pub(super) const fn int64(name: &'static str) -> Field {
    Field::new(name, Kind::Fixed(8))
}

pub(super) const fn uuid(name: &'static str) -> Field {
    Field::new(name, Kind::Fixed(16))
}

pub(super) const fn text(name: &'static str) -> Field {
    Field::new(name, Kind::Text)
}

pub(super) const fn bytes(name: &'static str) -> Field {
    Field::new(name, Kind::Bytes)
}

pub(super) const fn structure(name: &'static str, fields: &'static [Field]) -> Field {
    Field::new(name, Kind::Struct(fields))
}

/// `cost` is the memory that one decoded element takes (bytes).
pub(super) const fn list(name: &'static str, of: &'static Kind, cost: usize) -> Field {
    Field::new(name, Kind::List(of, cost))
}

/// A request that is not decoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {why}")]
pub(super) struct ShapeError {
    /// The field at which the walk ended.
    field: &'static str,
    why: Why,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum Why {
    #[error("the request ends in it")]
    Short,
    #[error("it has a negative length")]
    Negative,
    #[error("it is null, which this version does not allow")]
    Null,
    #[error("its length takes more than five bytes")]
    Varint,
    #[error("it is not UTF-8")]
    Text,
    #[error("tagged fields are out of order, too many, or shorter than they say")]
    Tags,
    #[error("decoding would take far more memory than the request has bytes")]
    Cost,
    #[error("the request has more than {} elements", limits::KAFKA_REQUEST_ITEMS_MAX)]
    Items,
    #[error("more bytes follow")]
    Long,
}

/// Goes through the whole body of a request.
///
/// # Errors
/// If the decoder must not see it.
pub(super) fn walk(shape: &Shape, version: i16, body: &[u8]) -> Result<(), ShapeError> {
    let mut walk = Walk {
        rest: body,
        version,
        is_flexible: version >= shape.flexible_from,
        cost_left: body.len().saturating_mul(4).saturating_add(COST_BYTES_FREE),
        items_left: limits::KAFKA_REQUEST_ITEMS_MAX,
        field: "request",
    };
    let walked = match walk.fields(shape.fields) {
        Ok(()) if !walk.rest.is_empty() => Err(Why::Long),
        walked => walked,
    };
    walked.map_err(|why| ShapeError { field: walk.field, why })
}

/// The length of the tagged fields that `bytes` begin with, none of which is known.
pub(super) fn tags_len(bytes: &[u8]) -> Option<usize> {
    let mut walk = Walk {
        rest: bytes,
        version: 0,
        is_flexible: true,
        cost_left: usize::MAX,
        items_left: 0,
        field: "header",
    };
    walk.tagged(&[]).ok()?;
    Some(bytes.len() - walk.rest.len())
}

struct Walk<'a> {
    rest: &'a [u8],
    version: i16,
    is_flexible: bool,
    /// Memory that what follows may still take (bytes).
    cost_left: usize,
    /// Elements of lists that may still come.
    items_left: usize,
    /// Where the walk is, for people.
    field: &'static str,
}

impl Walk<'_> {
    fn fields(&mut self, fields: &'static [Field]) -> Result<(), Why> {
        for field in fields {
            if field.tag.is_none() && field.is_in(self.version) {
                self.field(field)?;
            }
        }
        if self.is_flexible { self.tagged(fields) } else { Ok(()) }
    }

    fn field(&mut self, field: &'static Field) -> Result<(), Why> {
        self.field = field.name;
        self.value(&field.kind, self.version >= field.nullable_from)
    }

    fn value(&mut self, kind: &'static Kind, is_nullable: bool) -> Result<(), Why> {
        match kind {
            Kind::Fixed(len) => self.take(*len).map(|_| ()),
            Kind::Struct(fields) => self.fields(fields),
            Kind::Text => {
                let Some(len) = self.length(TEXT, is_nullable)? else { return Ok(()) };
                str::from_utf8(self.take(len)?).map(|_| ()).map_err(|_| Why::Text)
            }
            Kind::Bytes => {
                let Some(len) = self.length(OTHER, is_nullable)? else { return Ok(()) };
                self.take(len).map(|_| ())
            }
            Kind::List(of, cost) => {
                let Some(count) = self.length(OTHER, is_nullable)? else { return Ok(()) };
                // Elements of no length at all would cost nothing to ask for.
                let least = least_len(of, self.version, self.is_flexible).max(1);
                if count > self.rest.len() / least {
                    return Err(Why::Short);
                }
                let cost = count.checked_mul(*cost).ok_or(Why::Cost)?;
                self.cost_left = self.cost_left.checked_sub(cost).ok_or(Why::Cost)?;
                self.items_left = self.items_left.checked_sub(count).ok_or(Why::Items)?;
                let name = self.field;
                for _ in 0..count {
                    self.value(of, false)?;
                    self.field = name;
                }
                Ok(())
            }
        }
    }

    fn tagged(&mut self, fields: &'static [Field]) -> Result<(), Why> {
        let count = self.varint()?;
        let (mut last, mut unknown) = (None, 0);
        for _ in 0..count {
            let (tag, len) = (self.varint()?, self.varint()? as usize);
            if last.is_some_and(|last| tag <= last) || len > self.rest.len() {
                return Err(Why::Tags);
            }
            last = Some(tag);
            let after = self.rest.len() - len;
            match fields.iter().find(|field| field.tag == Some(tag) && field.is_in(self.version)) {
                Some(field) => self.field(field)?,
                None => {
                    unknown += 1;
                    self.cost_left = self.cost_left.checked_sub(UNKNOWN_TAG_COST).ok_or(Why::Cost)?;
                    self.take(len)?;
                }
            }
            if self.rest.len() != after || unknown > UNKNOWN_TAGS_MAX {
                return Err(Why::Tags);
            }
        }
        Ok(())
    }

    /// The length or count that comes next; `None` for null.
    fn length(&mut self, width: usize, is_nullable: bool) -> Result<Option<usize>, Why> {
        let length = if self.is_flexible {
            i64::from(self.varint()?) - 1
        } else {
            let bytes = self.take(width)?;
            match *bytes {
                [a, b] => i16::from_be_bytes([a, b]).into(),
                [a, b, c, d] => i32::from_be_bytes([a, b, c, d]).into(),
                _ => unreachable!("lengths have two or four bytes"),
            }
        };
        match length {
            -1 if is_nullable => Ok(None),
            -1 => Err(Why::Null),
            length => usize::try_from(length).map(Some).map_err(|_| Why::Negative),
        }
    }

    fn varint(&mut self) -> Result<u32, Why> {
        let mut value = 0;
        for shift in [0, 7, 14, 21, 28] {
            let byte = self.take(1)?[0];
            value |= u32::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return if shift == 28 && byte > 0x0f { Err(Why::Varint) } else { Ok(value) };
            }
        }
        Err(Why::Varint)
    }

    fn take(&mut self, len: usize) -> Result<&[u8], Why> {
        let (taken, rest) = self.rest.split_at_checked(len).ok_or(Why::Short)?;
        self.rest = rest;
        Ok(taken)
    }
}

/// Bytes of a text's length, in versions that are not flexible.
const TEXT: usize = 2;
/// Bytes of any other length.
const OTHER: usize = 4;

/// The fewest bytes that a value can have.
fn least_len(kind: &Kind, version: i16, is_flexible: bool) -> usize {
    match kind {
        Kind::Fixed(len) => *len,
        _ if is_flexible && !matches!(kind, Kind::Struct(_)) => 1,
        Kind::Text => TEXT,
        Kind::Bytes | Kind::List(..) => OTHER,
        Kind::Struct(fields) => {
            let there = fields.iter().filter(|field| field.tag.is_none() && field.is_in(version));
            let least: usize = there.map(|field| least_len(&field.kind, version, is_flexible)).sum();
            least + usize::from(is_flexible)
        }
    }
}
