//! `__consumer_offsets` in Kafka's format. Apache's formatters check the bytes in `tests/kafka`.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use bytes::{Buf, Bytes};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteTopicsRequest, DescribeGroupsRequest, LeaveGroupRequest, SyncGroupRequest,
};
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record, Records};
use quire_protocol::frame::{FrameHeader, FrameSeed, Placement};
use quire_protocol::{OFFSETS_TOPIC, PartitionIndex, TopicId, TopicPartition, limits};
use quire_test_support::{eventually, wait_within};
use uuid::Uuid;

use super::groups::{GROUP, commit_request, group_id, join_request, start_with_coordinator};
use super::records::{TOPIC, fetch_request, only_partition};
use super::{Client, start_in, str_bytes, topic_name};
use crate::support::{TIMEOUT, TestBroker};

const PLACEHOLDER_KEY: &[u8] = b"\0\x02\0\x13__quire_placeholder";

impl Client {
    /// Reads all partitions to their ends. Returns a summary of each record, and the length of the longest response.
    /// Fails unless the last offset of each partition has a record, without which kminion never became ready.
    async fn read_offsets_topic(&mut self, bytes_max: i32) -> Result<(Vec<String>, usize)> {
        let (mut summaries, mut longest) = (Vec::new(), 0);
        for partition in 0..limits::OFFSETS_PARTITIONS as i32 {
            let (mut next, mut end, mut received) = (0, 1, 0);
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
                        received = record.offset.0 as i64 + 1;
                        if record.key.as_deref() != Some(PLACEHOLDER_KEY) || record.value.is_some() {
                            summaries.push(summary(record.key.unwrap_or_default(), record.value));
                        }
                    }
                    next = header.last_offset().0 as i64 + 1;
                }
            }
            ensure!(received == end, "partition {partition} ends in a gap from {received} to {end}");
        }
        Ok((summaries, longest))
    }

    /// Waits until the group's description has this many members.
    async fn wait_for_members(&mut self, members: usize) -> Result<()> {
        let describe = DescribeGroupsRequest::default().with_groups(vec![group_id()]);
        wait_within(TIMEOUT, &format!("the group has {members} members"), async || {
            let group = self.call(0, &describe).await?.groups.remove(0);
            Ok((group.error_code, group.members.len()) == (0, members))
        })
        .await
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
    for offset in -2..80 {
        let mut request = commit_request(offset);
        request.topics[0].partitions[0].committed_metadata = Some(str_bytes(&"m".repeat(4000)));
        client.call(5, &request).await?;
    }
    let (records, longest) = client.read_offsets_topic(1 << 20).await?;
    assert_eq!(records, Vec::from_iter((-2..80).map(|offset| format!("{TOPIC}-0 at {offset}"))));
    assert!(longest < limits::KAFKA_CONVERTED_BYTES_MAX + 5000, "{longest}");
    assert!(client.read_offsets_topic(10_000).await?.1 <= 10_000);
    client.call(5, &DeleteTopicsRequest::default().with_topic_names(vec![topic_name(TOPIC)])).await?;
    client.create_topic(TOPIC, &[]).await?;
    assert_eq!(client.read_offsets_topic(1 << 20).await?.0, [""; 0]);
    Ok(())
}

#[tokio::test]
async fn a_group_that_exceeds_the_limit_of_a_response_is_a_gap() -> Result<()> {
    let (broker, mut client) = start_with_coordinator().await?;
    client.call(5, &commit_request(5)).await?;
    let leader = client.complete_rebalance("").await?;
    let (mut join, mut others) = (join_request(""), Vec::new());
    join.protocols[0].metadata = vec![0; limits::KAFKA_FETCH_BYTES_MAX / 9 + 1].into();
    for _ in 0..9 {
        let mut other = Client::connect(&broker).await?;
        other.send(0, &join).await?;
        others.push(other);
    }
    client.wait_for_members(10).await?;
    client.complete_rebalance(&leader).await?;
    let (records, longest) = client.read_offsets_topic(1 << 20).await?;
    assert_eq!(records, [format!("{TOPIC}-0 at 5")]);
    assert!(longest < 1000, "{longest}");
    Ok(())
}

/// Appends a record of an unknown version to the group's log, as if the broker had crashed afterwards.
fn append_unknown_record(data: &Path) -> Result<()> {
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    for topic in fs::read_dir(data.join("topics"))? {
        let topic = topic?.path();
        for log in fs::read_dir(&topic)? {
            let log = log?.path();
            let mut files = fs::read_dir(&log)?.flatten().map(|file| file.path());
            let Some(segment) = files.find(|file| file.extension() == Some("log".as_ref())) else { continue };
            let (bytes, mut end, mut last) = (fs::read(&segment)?, 0, None);
            while let Ok(frame) = FrameHeader::parse(&bytes[end..]) {
                (end, last) = (end + frame.frame_len(), Some(frame));
            }
            let has_group = bytes[..end].windows(GROUP.len()).any(|window| window == GROUP.as_bytes());
            let Some(last) = last.filter(|_| has_group) else { continue };
            let seed = FrameSeed::new(TopicPartition {
                topic: TopicId(u128::from_str_radix(&name(&topic), 16)?.to_be_bytes()),
                partition: PartitionIndex(name(&log).parse()?),
            });
            let mut builder = BatchBuilder::new(Compression::None);
            builder.push(&Record::new("unknown", "unknown"), last.append_time)?;
            let mut batch = builder.finish()?.to_vec();
            let header = BatchHeader::parse(&batch)?;
            let FrameHeader { leader_epoch, append_time, durable_floor, digest, .. } = last;
            let placement = Placement {
                base_offset: last.next_offset(),
                leader_epoch,
                append_time,
                durable_floor,
                digest,
            };
            let frame = FrameHeader::seal(seed, &last.chain, placement, &header, &mut batch);
            let file = fs::File::options().write(true).open(&segment)?;
            file.write_all_at(&[&frame.encode()[..], &batch].concat(), end as u64)?;
            return Ok(fs::remove_file(log.join("clean"))?);
        }
    }
    bail!("no log has the group's records")
}

#[tokio::test]
async fn commits_are_readable_while_their_coordinator_cannot_load() -> Result<()> {
    let (TestBroker { broker, dir }, mut client) = start_with_coordinator().await?;
    client.call(5, &commit_request(5)).await?;
    client.complete_rebalance("").await?;
    drop(client);
    broker.shutdown().await;
    append_unknown_record(dir.path())?;
    let broker = start_in(dir).await?;
    let mut client = Client::connect(&broker).await?;
    // A partition has a retriable error until it has a leader and its coordinator has read the log.
    let (records, _) = eventually(async || client.read_offsets_topic(1 << 20).await).await?;
    assert_eq!(records, [format!("{TOPIC}-0 at 5")]);
    Ok(())
}
