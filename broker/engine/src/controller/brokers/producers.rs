//! Allocates producer ids to brokers in blocks, so that no two producers share an id.

use quire_protocol::{BrokerId, limits};

use super::registered_broker;
use crate::controller::Refusal;
use crate::controller::image::Image;
use crate::controller::image::records::Record;
use crate::controller::refusal::Result;

/// Allocates a block, and returns its first id. A block whose response is lost is never reused.
pub(crate) fn allocate_ids(image: &Image, broker: BrokerId, epoch: u64) -> Result<(u64, Record)> {
    registered_broker(image, broker, epoch)?;
    let first = image.next_producer_id();
    let next = first
        .checked_add(limits::PRODUCER_ID_BLOCK)
        .filter(|next| i64::try_from(*next).is_ok())
        .ok_or(Refusal::ProducerIdsExhausted)?;
    Ok((first, Record::ProducerIdsAllocated { broker, next }))
}
