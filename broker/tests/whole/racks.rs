//! Three brokers in separate racks: when a follower serves consumers, and when it does not.

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};

use anyhow::{Context, Result, bail, ensure};
use quire_broker::Broker;
use quire_protocol::rpc::control::{
    BrokerState, CreateTopicRequest, DescribeClusterRequest, DescribeTopicsRequest, Partition, request,
    response,
};
use quire_protocol::stream::{Answer, Opened, Start};
use quire_protocol::sync::lock;
use quire_protocol::{ErrorCode, Offset, PartitionIndex, TopicId, TopicPartition};
use quire_storage::disk::{Disk, DiskFile, Mapping, OpenMode, OsDisk};
use quire_test_support::{EmbeddedCluster, wait_until};

use crate::support::{DiskHooks, HookedDisk, RawClient, Stream, TIMEOUT, batch, expect_failure};

/// The real disk, with a gate that can block syncs of partition logs.
#[derive(Debug, Clone, Default)]
struct GatedDisk(Arc<SyncGate>);

#[derive(Debug, Default)]
struct SyncGate {
    is_shut: Mutex<bool>,
    opened: Condvar,
}

impl GatedDisk {
    fn block_syncs(&self, is_shut: bool) {
        *lock(&self.0.is_shut) = is_shut;
        self.0.opened.notify_all();
    }
}

impl Drop for GateGuard<'_> {
    fn drop(&mut self) {
        self.0.block_syncs(false);
    }
}

/// Opens the gate on drop, so that a failing test leaves no broker waiting for its disk.
struct GateGuard<'a>(&'a GatedDisk);

impl DiskHooks for GatedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let file = OsDisk.open(path, mode)?;
        // Only partition logs and their journal are gated, not the metadata's files.
        let is_log =
            path.iter().any(|part| part == "topics" || part.to_string_lossy().starts_with("journal-"));
        let gate = is_log.then(|| Arc::clone(&self.0));
        Ok(Arc::new(GatedFile { file, gate }))
    }
}

#[derive(Debug)]
struct GatedFile {
    file: Arc<dyn DiskFile>,
    gate: Option<Arc<SyncGate>>,
}

impl DiskFile for GatedFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(position, buf)
    }

    fn write_at(&self, position: u64, slices: &[IoSlice<'_>]) -> io::Result<()> {
        self.file.write_at(position, slices)
    }

    fn allocate(&self, end: u64) -> io::Result<()> {
        self.file.allocate(end)
    }

    fn sync_data(&self) -> io::Result<()> {
        if let Some(gate) = &self.gate {
            let is_shut = lock(&gate.is_shut);
            drop(gate.opened.wait_while(is_shut, |is_shut| *is_shut));
        }
        self.file.sync_data()
    }

    fn will_need(&self, range: Range<u64>) {
        self.file.will_need(range);
    }

    fn map(&self, len: u64) -> io::Result<Option<Mapping>> {
        self.file.map(len)
    }
}

/// Brokers 1, 2 and 3 in racks a, b and c, and a topic that all of them hold.
struct RackCluster {
    brokers: Vec<Broker>,
    disks: Vec<GatedDisk>,
    partition: TopicPartition,
    leader: usize,
    _dirs: Vec<tempfile::TempDir>,
}

impl RackCluster {
    async fn start() -> Result<RackCluster> {
        let disks: Vec<_> = (0..3).map(|_| GatedDisk::default()).collect();
        let starting = EmbeddedCluster::start(3, |at, builder| {
            builder.rack(["a", "b", "c"][at]).disk(Arc::new(HookedDisk(disks[at].clone())))
        });
        let EmbeddedCluster { dirs, brokers } = starting.await?;
        let (partition, leader) = create_topic(&brokers[0]).await?;
        let leader =
            brokers.iter().position(|broker| broker.id().0 == leader).context("it is one of them")?;
        for broker in &brokers {
            let client = RawClient::connect(broker).await?;
            wait_for_partition(&client, "its log is open", |partition| partition.error.is_none()).await?;
        }
        Ok(RackCluster { brokers, disks, partition, leader, _dirs: dirs })
    }

    fn followers(&self) -> impl Iterator<Item = usize> {
        let leader = self.leader;
        (0..3).filter(move |at| *at != leader)
    }
}

async fn create_topic(broker: &Broker) -> Result<(TopicPartition, u32)> {
    let client = RawClient::connect(broker).await?;
    let create =
        CreateTopicRequest { name: "flights".into(), partitions: 1, replicas: 3, ..Default::default() };
    let topic = wait_until("all brokers are unfenced", async || {
        match client.rpc(request::Body::CreateTopic(create.clone())).await? {
            response::Body::CreateTopic(created) => created.topic.context("a topic").map(Some),
            _ => Ok(None),
        }
    })
    .await?;
    let id = TopicId::from_slice(&topic.id).context("an id")?;
    let leader = topic.partitions.first().and_then(|p| p.leader).context("a leader")?;
    Ok((TopicPartition { topic: id, partition: PartitionIndex(0) }, leader))
}

/// Polls this broker's description of the partition until the condition holds.
async fn wait_for_partition(
    client: &RawClient,
    what: &str,
    condition: impl Fn(&Partition) -> bool,
) -> Result<Partition> {
    let describe = DescribeTopicsRequest { names: vec!["flights".into()], with_log_state: true };
    wait_until(what, async || {
        let response = client.rpc(request::Body::DescribeTopics(describe.clone())).await?;
        let response::Body::DescribeTopics(described) = response else { bail!("topics are described") };
        Ok(described.topics.first().context("a topic")?.partitions.first().cloned().filter(&condition))
    })
    .await
}

async fn open_consume_stream(
    client: &RawClient,
    partition: TopicPartition,
    start: Start,
) -> Result<(Stream, Opened)> {
    match client.consume(partition, start, 1 << 20).await? {
        (stream, Answer::Opened(opened)) => Ok((stream, opened)),
        (_, other) => bail!("unexpected response {other:?}"),
    }
}

/// Reads from `from` to `to`, and checks that no frame is beyond the announced high watermark.
async fn read_range(stream: &mut Stream, partition: TopicPartition, from: u64, to: u64) -> Result<()> {
    let mut next = Offset(from);
    while next < Offset(to) {
        let Answer::Frames(announced) = stream.next_response().await? else { bail!("no frames") };
        for header in stream.read_frames(partition, announced).await? {
            ensure!(header.base_offset == next, "{header:?} where {next} comes next");
            next = header.next_offset();
        }
        ensure!(next <= announced.high_watermark, "{next} is beyond {announced:?}");
    }
    ensure!(next == Offset(to), "read to {next}, and only {to} is committed");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_sync_follower_serves_only_committed_records() -> Result<()> {
    let racks = RackCluster::start().await?;
    let partition = racks.partition;
    let leader = RawClient::connect(&racks.brokers[racks.leader]).await?;
    let near = racks.followers().next().context("there are two")?;
    let follower = RawClient::connect(&racks.brokers[near]).await?;

    let (mut producer, answer) = leader.produce(partition).await?;
    ensure!(matches!(answer, Answer::Opened(_)), "{answer:?}");
    producer.send.write_all(&batch(&["a", "b"])?).await?;
    ensure!(producer.read_ack().await? == Offset(0));
    wait_for_partition(&follower, "the follower knows what is committed", |p| p.high_watermark == 2).await?;

    // From here on the leader cannot sync, so nothing more is committed.
    let gate = GateGuard(&racks.disks[racks.leader]);
    gate.0.block_syncs(true);
    producer.send.write_all(&batch(&["c", "d"])?).await?;
    let state = wait_for_partition(&follower, "the follower has it", |p| p.log_end_offset == 4).await?;
    ensure!(state.high_watermark == 2 && state.error.is_none(), "{state:?}");

    let (mut consumer, start) = open_consume_stream(&follower, partition, Start::Beginning).await?;
    ensure!((start.next_offset, start.high_watermark) == (Offset(0), Offset(2)), "{start:?}");
    read_range(&mut consumer, partition, 0, 2).await?;
    // A consumer that read beyond the follower's high watermark at the leader can continue here.
    let (mut ahead, start) = open_consume_stream(&follower, partition, Start::Offset(Offset(4))).await?;
    ensure!((start.next_offset, start.high_watermark) == (Offset(4), Offset(2)), "{start:?}");
    // Only the leader can resolve the end, or an offset beyond the follower's log end.
    for start in [Start::Offset(Offset(5)), Start::End] {
        let rejected = expect_failure(follower.consume(partition, start, 1024).await?.1)?;
        ensure!(
            rejected.code == ErrorCode::NotLeader && rejected.code.is_retriable(),
            "{start:?}: {rejected:?}"
        );
    }

    drop(gate);
    ensure!(producer.read_ack().await? == Offset(2));
    read_range(&mut consumer, partition, 2, 4).await?;
    producer.send.write_all(&batch(&["e"])?).await?;
    read_range(&mut ahead, partition, 4, 5).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_redirects_consumers_after_leaving_the_isr() -> Result<()> {
    let racks = RackCluster::start().await?;
    let partition = racks.partition;
    let leader = RawClient::connect(&racks.brokers[racks.leader]).await?;
    let near = racks.followers().next().context("there are two")?;
    let follower = RawClient::connect(&racks.brokers[near]).await?;
    let (mut producer, answer) = leader.produce(partition).await?;
    ensure!(matches!(answer, Answer::Opened(_)), "{answer:?}");
    producer.send.write_all(&batch(&["a"])?).await?;
    ensure!(producer.read_ack().await? == Offset(0));
    let (mut consumer, _) = open_consume_stream(&follower, partition, Start::Beginning).await?;
    read_range(&mut consumer, partition, 0, 1).await?;

    let gate = GateGuard(&racks.disks[near]);
    gate.0.block_syncs(true);
    producer.send.write_all(&batch(&["b"])?).await?;
    ensure!(producer.read_ack().await? == Offset(1), "committed without it");
    let sent_away = async {
        loop {
            match consumer.next_response().await? {
                Answer::Failure(failure) => return Ok::<_, anyhow::Error>(failure),
                // Committed records can be read until the follower learns that it left the ISR.
                Answer::Frames(announced) => drop(consumer.read_frames(partition, announced).await?),
                other => bail!("unexpected response {other:?}"),
            }
        }
    };
    let rejected = tokio::time::timeout(TIMEOUT, sent_away).await.context("its readers wait")??;
    ensure!(rejected.code == ErrorCode::NotLeader && rejected.code.is_retriable(), "{rejected:?}");
    let rejected = expect_failure(follower.consume(partition, Start::Offset(Offset(1)), 1024).await?.1)?;
    ensure!(rejected.code == ErrorCode::NotLeader, "{rejected:?}");

    drop(gate);
    let mut consumer = wait_until("it is in sync again", async || {
        let (stream, answer) = follower.consume(partition, Start::Offset(Offset(1)), 1 << 20).await?;
        Ok(matches!(answer, Answer::Opened(_)).then_some(stream))
    })
    .await?;
    read_range(&mut consumer, partition, 1, 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_redirects_consumers_after_losing_the_controller() -> Result<()> {
    let mut racks = RackCluster::start().await?;
    let partition = racks.partition;
    // Pick a follower that is not the controller.
    let client = RawClient::connect(&racks.brokers[racks.leader]).await?;
    let cluster = client.rpc(request::Body::DescribeCluster(DescribeClusterRequest {})).await?;
    let response::Body::DescribeCluster(cluster) = cluster else { bail!("unexpected response {cluster:?}") };
    let places: Vec<_> = cluster.brokers.iter().map(|b| (b.rack.as_str(), b.state())).collect();
    let there = BrokerState::Unfenced;
    ensure!(places == [("a", there), ("b", there), ("c", there)], "{places:?}");
    let is_not_controller = |at: &usize| racks.brokers[*at].id().0 != cluster.controller_id;
    let near = racks.followers().find(is_not_controller).context("one of two is no controller")?;
    let follower = RawClient::connect(&racks.brokers[near]).await?;
    let (mut consumer, _) = open_consume_stream(&follower, partition, Start::Beginning).await?;

    // No broker is left to report that it has left the ISR, or that the leader has changed.
    let alone = racks.brokers.swap_remove(near);
    racks.brokers.clear();
    let sent_away = async {
        loop {
            match consumer.next_response().await? {
                Answer::Failure(failure) => return Ok::<_, anyhow::Error>(failure),
                Answer::Frames(announced) if announced.length == 0 => {}
                other => bail!("served {other:?}"),
            }
        }
    };
    let rejected = tokio::time::timeout(TIMEOUT, sent_away).await.context("its readers wait")??;
    ensure!(rejected.code == ErrorCode::NotLeader && rejected.code.is_retriable(), "{rejected:?}");
    let rejected = expect_failure(follower.consume(partition, Start::Beginning, 1024).await?.1)?;
    ensure!(rejected.code == ErrorCode::NotLeader, "{rejected:?}");
    drop(alone);
    Ok(())
}
