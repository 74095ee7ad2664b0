//! `__consumer_offsets` in Kafka's format. Apache's formatters check the bytes in `tests/kafka`.

use anyhow::{Result, ensure};
use bytes::{Buf, Bytes};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteTopicsRequest, LeaveGroupRequest, SyncGroupRequest,
};
use quire_protocol::batch::{BatchHeader, Records};
use quire_protocol::{OFFSETS_TOPIC, limits};
use uuid::Uuid;

use super::groups::{GROUP, commit_request, group_id, join_request, start_with_coordinator};
use super::records::{TOPIC, fetch_request, only_partition};
use super::{Client, str_bytes, topic_name};

impl Client {
    /// Reads all partitions to their ends. Returns a summary of each record, and the length of the longest response.
    async fn read_offsets_topic(&mut self, bytes_max: i32) -> Result<(Vec<String>, usize)> {
        let (mut summaries, mut longest) = (Vec::new(), 0);
        for partition in 0..limits::OFFSETS_PARTITIONS as i32 {
            let (mut next, mut end) = (0, 1);
            while next < end {
                let mut request = fetch_request(11, Uuid::nil(), next).with_max_bytes(bytes_max);
                request.topics[0].topic = topic_name(OFFSETS_TOPIC);
                request.topics[0].partitions[0].partition = partition;
                let data = only_partition(self.call(11, &request).await?)?;
                let mut batches = data.records.unwrap_or_default();
                (end, longest) = (data.high_watermark, longest.max(batches.len()));
                ensure!(
                    data.error_code == 0 && batches.is_empty() == (next == end),
                    "stuck at {next} of {end}"
                );
                while !batches.is_empty() {
                    let batch = batches.split_to(BatchHeader::parse(&batches)?.len);
                    let header = BatchHeader::check_stored(&batch)?;
                    ensure!(header.record_count > 0 || batches.is_empty(), "a batch follows an empty one");
                    for record in Records::open(&header, &batch)? {
                        let record = record?;
                        summaries.push(summary(record.key.unwrap_or_default(), record.value));
                    }
                    next = header.last_offset().0 as i64 + 1;
                }
            }
        }
        Ok((summaries, longest))
    }

    /// Joins, or rejoins as the leader, and assigns the same bytes as always. Returns the member id.
    async fn complete_rebalance(&mut self, member: &str) -> Result<String> {
        let joined = self.call(0, &join_request(member)).await?;
        let assignment = SyncGroupRequestAssignment::default()
            .with_member_id(joined.member_id.clone())
            .with_assignment(Bytes::from_static(b"everything"));
        let sync = SyncGroupRequest::default()
            .with_group_id(group_id())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_assignments(vec![assignment]);
        ensure!(self.call(0, &sync).await?.error_code == 0, "the assignment was refused");
        Ok(joined.member_id.to_string())
    }
}

fn summary(mut key: Bytes, value: Option<Bytes>) -> String {
    let text = |bytes: &mut Bytes| {
        let len = bytes.get_i16().max(0);
        String::from_utf8_lossy(&bytes.split_to(len as usize)).into_owned()
    };
    let kind = key.get_i16();
    assert_eq!(text(&mut key), GROUP);
    match (kind, value.map(|value| value.slice(2..))) {
        (1, Some(mut value)) => format!("{}-{} at {}", text(&mut key), key.get_i32(), value.get_i64()),
        (1, None) => format!("{}-{} deleted", text(&mut key), key.get_i32()),
        (2, Some(mut value)) => {
            let (_, generation, protocol) = (text(&mut value), value.get_i32(), text(&mut value));
            let (_, _, members) = (text(&mut value), value.get_i64(), value.get_i32());
            assert_eq!(value.ends_with(b"everything"), members > 0);
            format!("generation {generation} {protocol:?} of {members}")
        }
        (2, None) => "group deleted".to_owned(),
        _ => panic!("key {kind}"),
    }
}

#[tokio::test]
async fn commits_groups_and_tombstones_are_converted_up_to_the_log_end() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    client.call(5, &commit_request(5)).await?;
    let commit = format!("{TOPIC}-0 at 5");
    // The second generation stores no member, because neither the subscription nor the assignment changes.
    let member = client.complete_rebalance("").await?;
    client.complete_rebalance(&member).await?;
    for bytes_max in [0, 200, 1 << 20] {
        assert_eq!(client.read_offsets_topic(bytes_max).await?.0, [&*commit, "generation 2 \"range\" of 1"]);
    }
    let leave = LeaveGroupRequest::default().with_group_id(group_id()).with_member_id(str_bytes(&member));
    client.call(0, &leave).await?;
    client.call(2, &DeleteGroupsRequest::default().with_groups_names(vec![group_id()])).await?;
    let (mut records, _) = client.read_offsets_topic(1 << 20).await?;
    records[2..].sort_by_key(|record| record.starts_with("group"));
    assert_eq!(records, [&*commit, "generation 2 \"\" of 0", &format!("{TOPIC}-0 deleted"), "group deleted"]);
    Ok(())
}

#[tokio::test]
async fn responses_are_bounded_and_lead_past_the_commits_of_a_deleted_topic() -> Result<()> {
    let (_broker, mut client) = start_with_coordinator().await?;
    for offset in 0..80 {
        let mut request = commit_request(offset);
        request.topics[0].partitions[0].committed_metadata = Some(str_bytes(&"m".repeat(4000)));
        client.call(5, &request).await?;
    }
    let (records, longest) = client.read_offsets_topic(1 << 20).await?;
    assert_eq!(records, Vec::from_iter((0..80).map(|offset| format!("{TOPIC}-0 at {offset}"))));
    assert!(longest < limits::KAFKA_CONVERTED_BYTES_MAX + 5000, "{longest}");
    assert!(client.read_offsets_topic(10_000).await?.1 <= 10_000);
    client.call(5, &DeleteTopicsRequest::default().with_topic_names(vec![topic_name(TOPIC)])).await?;
    client.create_topic(TOPIC, &[]).await?;
    assert_eq!(client.read_offsets_topic(1 << 20).await?.0, [""; 0]);
    Ok(())
}
