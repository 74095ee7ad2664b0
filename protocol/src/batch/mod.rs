//! Record batches, byte for byte in Kafka's v2 format, so that Kafka's clients need no conversion.
//!
//! ```text
//! 0        8      12    16 17    21 23    27        35        43     51 53   57   61
//! | base   | batch | lead | m | CRC | at | last   | base     | max     | prod | p | seq | rec | records…
//! | offset | len   | epoch| 2 | 32C | tr | delta  | time     | time    | id   | e |     | count
//! ```
//! All integers here are big-endian, as Kafka has them. The CRC-32C covers everything from the attributes on.

mod bridge;
mod builder;
mod compaction;
mod compression;
mod decoder;
mod header;
mod keyed;
mod lowest;
mod marker;
mod numbering;
mod raw;
mod record;
mod records;
mod replacement;
mod tracker;
mod validation;
mod varint;

pub use bridge::{bridges, narrow_bridge};
pub use builder::{BatchBuilder, EncodeError};
pub use compaction::{Compactable, KeyHasher, RecordKey, without_records};
pub use compression::{Compression, CompressionError};
pub use header::{
    BatchError, BatchHeader, CRC_AT, HEADER_LEN, TimestampType, clear_delete_horizon, clear_ignored_fields,
    is_control, is_transactional, mark_transactional, seal, set_append_time, stamp,
};
pub use keyed::{IndexedRecord, KeyedRecord, scan_indexed_records, scan_keyed_records};
pub use lowest::{lowest_timestamp, lowest_timestamp_if_cheap};
pub use marker::Marker;
pub use numbering::{Numbering, ProducerIdentity, number};
pub use record::{Header, Record};
pub use records::{RecordView, Records, RecordsError};
pub use replacement::replace_records;
pub use tracker::{EndedTransaction, TransactionTracker};
pub use validation::{RecordRules, TimestampLimits, ValidationError, check_keys, validate};
