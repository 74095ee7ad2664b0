//! Bridges: batches without records, which take up the offsets for which a mirror's source has no batch.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use crate::ids::{Offset, Timestamp};

use super::Compression;
use super::header::{self, BRIDGE_OFFSETS_MAX, BatchHeader, HEADER_LEN, NewHeader};

/// Returns the fewest bridges that cover `offsets`, in order.
pub fn bridges(offsets: Range<Offset>) -> impl Iterator<Item = BytesMut> {
    (offsets.start.0..offsets.end.0).step_by(BRIDGE_OFFSETS_MAX).map(move |base| {
        let mut batch = BytesMut::zeroed(HEADER_LEN);
        let empty = NewHeader {
            compression: Compression::None,
            base_timestamp: Timestamp::NONE.0,
            max_timestamp: Timestamp::NONE.0,
            record_count: 0,
            numbering: None,
        };
        header::write(&mut batch, &empty);
        let count = (offsets.end.0 - base).min(BRIDGE_OFFSETS_MAX as u64);
        header::set_offsets(&mut batch, Offset(base), count as u32 - 1);
        batch
    })
}

/// Returns a bridge with only its last offset, and any other batch unchanged. Consumers then see an ordinary gap, and no batch
/// with more offsets than a producer can write.
pub fn narrow_bridge(batch: Bytes) -> Bytes {
    let Some(bridge) = BatchHeader::parse(&batch).ok().filter(BatchHeader::is_bridge) else { return batch };
    let mut narrow = batch.to_vec();
    header::set_offsets(&mut narrow, bridge.last_offset(), 0);
    narrow.into()
}
