//! The one request that is not Kafka's: a Quire cluster asks another for what only Quire can tell.
//!
//! Request and response are each one field of bytes, with a message of `catalog.proto`.

use anyhow::{Context, Result};
use bytes::Bytes;
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Message, Request, VersionRange};

use super::Call;
use super::schema::{self, Schema};

/// The client id of Quire's own connections. Brokers list the request only to them, because other clients expect Kafka's keys.
pub const CLIENT_ID: &str = "quire";
pub static SCHEMA: Schema = Schema { flexible_from: i16::MAX, fields: &[schema::bytes("message")] };

/// The request, and also its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StandbyMessage(pub Bytes);

impl Request for StandbyMessage {
    /// Far beyond Kafka's keys, and those of Confluent and Redpanda.
    const KEY: i16 = 30_000;
    type Response = StandbyMessage;
}

impl Call for StandbyMessage {
    const NAME: &'static str = "QuireStandby";
    const SENT_VERSIONS: std::ops::RangeInclusive<i16> = 0..=0;
    const RESPONSE: &'static Schema = &SCHEMA;
}

impl Message for StandbyMessage {
    const VERSIONS: VersionRange = VersionRange { min: 0, max: 0 };
    const DEPRECATED_VERSIONS: Option<VersionRange> = None;
}

impl HeaderVersion for StandbyMessage {
    fn header_version(_: i16) -> i16 {
        1
    }
}

impl Encodable for StandbyMessage {
    fn encode<B: ByteBufMut>(&self, buf: &mut B, _: i16) -> Result<()> {
        buf.put_i32(self.0.len().try_into()?);
        buf.put_slice(&self.0);
        Ok(())
    }

    fn compute_size(&self, _: i16) -> Result<usize> {
        Ok(size_of::<i32>() + self.0.len())
    }
}

impl Decodable for StandbyMessage {
    fn decode<B: ByteBuf>(buf: &mut B, _: i16) -> Result<StandbyMessage> {
        let len = usize::try_from(buf.try_get_i32()?).ok().filter(|len| *len <= buf.remaining());
        Ok(StandbyMessage(buf.copy_to_bytes(len.context("the length is out of range")?)))
    }
}
