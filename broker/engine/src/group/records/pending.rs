//! The value of an offset that an open transaction has committed.

use quire_protocol::transaction::TransactionNumber;
use quire_protocol::{ProducerEpoch, Sequence};

use super::{CommittedOffset, DecodeError, FieldReader, VERSION, Writer, decode_committed};

/// An offset that takes effect if its transaction commits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingOffset {
    pub epoch: ProducerEpoch,
    pub number: TransactionNumber,
    /// Orders the pending offsets of one partition: a later request has a higher value.
    pub order: u64,
    /// The offset to commit; `None` removes the committed one.
    pub offset: Option<CommittedOffset>,
}

pub(super) fn encode(pending: &PendingOffset) -> Vec<u8> {
    let mut out = Writer(vec![pending.offset.as_ref().map_or(VERSION, CommittedOffset::version)]);
    out.put_bytes(&pending.epoch.0.to_le_bytes())
        .put_u32(pending.number.0)
        .put_bytes(&pending.order.to_le_bytes());
    out.put_option(pending.offset.as_ref(), |out, offset| {
        out.put_committed(offset).put_u8(offset.is_by_kafka_client.into())
    });
    out.0
}

pub(super) fn decode(fields: &mut FieldReader<'_>) -> Result<PendingOffset, DecodeError> {
    let epoch = ProducerEpoch(u16::from_le_bytes(fields.read_array()?));
    let number = TransactionNumber(fields.read_u32()?);
    if number.0 > Sequence::MAX.0 {
        return Err(DecodeError::Field("transaction number"));
    }
    let order = u64::from_le_bytes(fields.read_array()?);
    let offset = fields.read_option(|fields| {
        let offset = decode_committed(fields)?;
        let is_by_kafka_client = fields.read_option(|_| Ok(()))?.is_some();
        Ok(CommittedOffset { is_by_kafka_client, ..offset })
    })?;
    if offset.is_none() && fields.version != VERSION {
        return Err(DecodeError::Field("offset"));
    }
    Ok(PendingOffset { epoch, number, order, offset })
}
