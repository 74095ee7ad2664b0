//! The conversion between the controller's types and their Protobuf forms.
//!
//! Most types differ from their message only in the names of fields, and in types such as [`BrokerId`] for `u32`. They declare both
//! directions in one row of two Rust patterns, which bind the same names:
//!
//! ```text
//! TopicDeleted { id, deleted_at } <=> TopicDeleted(stored::TopicDeleted { topic_id: id, deleted_at })
//! ```
//! Each bound value is converted by its own [`Codec`], and decoded in the order of the left pattern. `hash as "secret hash"` on the left
//! names a field in its [`DecodeError::Field`]. A pattern that omits a field or a variant does not compile.
//!
//! A type whose message has another shape implements [`Codec`] by hand.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quire_protocol::acl::AclBinding;
use quire_protocol::key_hash::KeyHashes;
use quire_protocol::quota::{self, QuotaChange, QuotaEntity, QuotaValues};
use quire_protocol::rpc::metadata as stored;
use quire_protocol::{BrokerId, LeaderEpoch, Offset, PartitionIndex, Timestamp, TopicId};

use super::features::Level;
use super::logins::Series;
use super::records::DecodeError;

pub(crate) type Decoded<T> = Result<T, DecodeError>;

/// A value that is stored or sent as the Protobuf type `P`.
pub(crate) trait Codec<P>: Sized {
    fn to_proto(&self) -> P;

    fn from_proto(proto: P) -> Decoded<Self>;
}

/// Implements [`Codec`] for the struct of each row. The caller imports [`Codec`] and [`Decoded`].
macro_rules! message_codec {
    ($($type:ty { $($field:ident $(as $name:literal)?),* $(,)? } <=> $proto:path { $($pattern:tt)* }),* $(,)?) => {$(
        impl Codec<$proto> for $type {
            fn to_proto(&self) -> $proto {
                let Self { $($field),* } = self;
                $(let $field = Codec::to_proto($field);)*
                $proto { $($pattern)* }
            }

            fn from_proto($proto { $($pattern)* }: $proto) -> Decoded<Self> {
                Ok(Self { $($field: Codec::from_proto($field) $(.map_err(|_| DecodeError::Field($name)))? ?),* })
            }
        }
    )*};
}

/// Implements [`Codec`] for an enum and a `oneof`, with a row for each variant. The caller also imports [`DecodeError`].
///
/// `encode` and `decode` have ordinary match arms for the variants that no row can describe. Prost decodes a case of a newer release as
/// `None`.
macro_rules! oneof_codec {
    (
        $type:ident <=> $oneof:ident {$(
            $variant:ident $({ $($field:ident $(as $name:literal)?),* })? $(($($item:ident),*))? <=> $case:ident $pattern:tt,
        )*}
        $(encode { $($encode:tt)* } decode { $($decode:tt)* })?
    ) => {
        impl Codec<Option<$oneof>> for $type {
            fn to_proto(&self) -> Option<$oneof> {
                Some(match self {
                    $($($encode)*)?
                    $(Self::$variant $({ $($field),* })? $(($($item),*))? => {
                        $($(let $field = Codec::to_proto($field);)*)?
                        $($(let $item = Codec::to_proto($item);)*)?
                        $oneof::$case $pattern
                    })*
                })
            }

            fn from_proto(proto: Option<$oneof>) -> Decoded<Self> {
                Ok(match proto.ok_or(DecodeError::Unknown)? {
                    $($($decode)*)?
                    $($oneof::$case $pattern => Self::$variant
                        $({ $($field: Codec::from_proto($field) $(.map_err(|_| DecodeError::Field($name)))? ?),* })?
                        $(($(Codec::from_proto($item)?),*))?,)*
                })
            }
        }
    };
}

/// Lets a type fill a message field that must be present. Prost makes every message field an `Option`.
macro_rules! required_codec {
    ($type:ty, $proto:ty, $name:literal) => {
        impl Codec<Option<$proto>> for $type {
            fn to_proto(&self) -> Option<$proto> {
                Some(Codec::<$proto>::to_proto(self))
            }

            fn from_proto(proto: Option<$proto>) -> Decoded<Self> {
                Codec::<$proto>::from_proto(proto.ok_or(DecodeError::Field($name))?)
            }
        }
    };
}

pub(crate) use {message_codec, oneof_codec, required_codec};

/// Implements [`Codec`] from an expression for each direction.
macro_rules! value_codec {
    ($($type:ty => $proto:ty, |$value:ident| $encode:expr, |$field:ident| $decode:expr;)*) => {$(
        impl Codec<$proto> for $type {
            fn to_proto(&self) -> $proto {
                let $value = self;
                $encode
            }

            fn from_proto($field: $proto) -> Decoded<Self> {
                $decode
            }
        }
    )*};
}

value_codec! {
    bool => bool, |flag| *flag, |flag| Ok(flag);
    u16 => u32, |number| u32::from(*number), |number| number.try_into().map_err(|_| DecodeError::Field("number"));
    u32 => u32, |number| *number, |number| Ok(number);
    u64 => u64, |number| *number, |number| Ok(number);
    String => String, |text| text.clone(), |text| Ok(text);
    Arc<str> => String, |text| text.to_string(), |text| Ok(text.into());
    Arc<[u8]> => Vec<u8>, |bytes| bytes.to_vec(), |bytes| Ok(bytes.into());
    [u8; 32] => Vec<u8>, |bytes| bytes.to_vec(), |bytes| decode_array(&bytes, "hash");
    // Records that predate a broker's ids have empty fields.
    [u8; 16] => Vec<u8>, |id| id.to_vec(), |id| if id.is_empty() { Ok([0; 16]) } else { decode_array(&id, "id") };
    BTreeMap<String, String> => BTreeMap<String, String>, |map| map.clone(), |map| Ok(map);
    BTreeMap<String, u64> => BTreeMap<String, u64>, |map| map.clone(), |map| Ok(map);
    Duration => u64, |time| time.as_millis() as u64, |ms| Ok(Duration::from_millis(ms));

    // An empty text stands for `None`.
    Option<Arc<str>> => String,
        |text| text.as_deref().unwrap_or_default().to_owned(),
        |text| Ok((!text.is_empty()).then(|| text.into()));
    Option<IpAddr> => String, |host| host.map(|host| host.to_string()).unwrap_or_default(), |host| Ok(host.parse().ok());

    BrokerId => u32, |id| id.0, |id| Ok(BrokerId(id));
    KeyHashes => u32, |hashes| hashes.bits(), |bits| Ok(KeyHashes::from_bits(bits));
    LeaderEpoch => u32, |epoch| epoch.0, |epoch| Ok(LeaderEpoch(epoch));
    Level => u32, |level| level.0, |level| Ok(Level(level));
    Offset => u64, |offset| offset.0, |offset| Ok(Offset(offset));
    PartitionIndex => u32, |index| index.0, |index| Ok(PartitionIndex(index));
    Series => u64, |series| series.0, |series| Ok(Series(series));
    Timestamp => i64, |time| time.0, |ms| Ok(Timestamp(ms));
    TopicId => Vec<u8>, |id| id.0.to_vec(), |id| decode_array(&id, "topic id").map(TopicId);

    AclBinding => stored::AclBinding,
        |binding| binding.into(),
        |binding| binding.try_into().map_err(|_| DecodeError::Field("access control entry"));
    QuotaChange => stored::QuotaChange, |change| change.into(), |change| Ok(change.into());
    QuotaEntity => Option<stored::QuotaEntity>, |entity| Some(entity.into()), |entity| Ok(entity.unwrap_or_default().into());
    QuotaValues => BTreeMap<String, f64>, |values| quota::encode_values(values), |values| Ok(quota::decode_values(values));
}

impl<P, T: Codec<P>> Codec<Option<P>> for Option<T> {
    fn to_proto(&self) -> Option<P> {
        self.as_ref().map(T::to_proto)
    }

    fn from_proto(proto: Option<P>) -> Decoded<Self> {
        proto.map(T::from_proto).transpose()
    }
}

impl<P, T: Codec<P>> Codec<P> for Arc<T> {
    fn to_proto(&self) -> P {
        T::to_proto(self)
    }

    fn from_proto(proto: P) -> Decoded<Self> {
        T::from_proto(proto).map(Arc::new)
    }
}

// The collections use loops, because `collect` compiles a chain of iterator functions for each type of item.
impl<P, T: Codec<P>> Codec<Vec<P>> for Vec<T> {
    fn to_proto(&self) -> Vec<P> {
        let mut protos = Vec::with_capacity(self.len());
        for item in self {
            protos.push(item.to_proto());
        }
        protos
    }

    fn from_proto(protos: Vec<P>) -> Decoded<Self> {
        let mut items = Vec::with_capacity(protos.len());
        for proto in protos {
            items.push(T::from_proto(proto)?);
        }
        Ok(items)
    }
}

impl<P, T: Codec<P> + Ord> Codec<Vec<P>> for BTreeSet<T> {
    fn to_proto(&self) -> Vec<P> {
        let mut protos = Vec::with_capacity(self.len());
        for item in self {
            protos.push(item.to_proto());
        }
        protos
    }

    fn from_proto(protos: Vec<P>) -> Decoded<Self> {
        let mut items = BTreeSet::new();
        for proto in protos {
            items.insert(T::from_proto(proto)?);
        }
        Ok(items)
    }
}

pub(crate) fn decode_array<const N: usize>(bytes: &[u8], field: &'static str) -> Decoded<[u8; N]> {
    bytes.try_into().map_err(|_| DecodeError::Field(field))
}
