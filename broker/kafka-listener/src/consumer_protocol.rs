//! Encodes a native member's subscription and assignment in Kafka's consumer protocol v0, for monitoring.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes};
use quire_engine::controller::Image;
use quire_engine::group::description::MemberDescription;

const VERSION: i16 = 0;
/// The length of the user data. Some clients cannot read null there.
const EMPTY_USER_DATA_LEN: i32 = 0;

pub(super) fn encode_subscription(member: &MemberDescription) -> Bytes {
    let mut bytes = VERSION.to_be_bytes().to_vec();
    bytes.put_i32(member.record.topics.len() as i32);
    member.record.topics.iter().for_each(|topic| put_text(&mut bytes, topic));
    bytes.put_i32(EMPTY_USER_DATA_LEN);
    bytes.into()
}

pub(super) fn encode_assignment(image: &Image, member: &MemberDescription) -> Bytes {
    let mut topics = BTreeMap::<&str, Vec<u32>>::new();
    for id in &member.assigned {
        if let Some(topic) = image.topic(id.topic) {
            topics.entry(&topic.name).or_default().push(id.partition.0);
        }
    }
    let mut bytes = VERSION.to_be_bytes().to_vec();
    bytes.put_i32(topics.len() as i32);
    for (topic, partitions) in topics {
        put_text(&mut bytes, topic);
        bytes.put_i32(partitions.len() as i32);
        partitions.into_iter().for_each(|index| bytes.put_u32(index));
    }
    bytes.put_i32(EMPTY_USER_DATA_LEN);
    bytes.into()
}

fn put_text(bytes: &mut Vec<u8>, text: &str) {
    bytes.put_i16(text.len() as i16);
    bytes.put_slice(text.as_bytes());
}
