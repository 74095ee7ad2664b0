//! Brokers that form their cluster from a list of members and a shared secret.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_broker::{Broker, Config};
use quire_node::config::HostPort;
use quire_protocol::rpc::control::{CheckInSyncRequest, request, response};
use quire_protocol::stream::Answer;
use quire_protocol::{Offset, TopicPartition};
use quire_test_support::{HANG_TIMEOUT, reserve_address, wait_until};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::support::{RawClient, batch};

const SECRET: &str = "0123456789abcdef0123456789abcdef";
/// Longer than a discovery round in which one member does not respond.
const DISCOVERY_ROUND_TIME: Duration = Duration::from_secs(7);

/// The addresses and directories of three members.
struct Members {
    dir: TempDir,
    /// Each member's client address and peer address.
    addresses: Vec<[SocketAddr; 2]>,
}

impl Members {
    fn new() -> Result<Members> {
        let reserved = (0..6).map(|_| reserve_address()).collect::<Result<Vec<_>, _>>()?;
        Ok(Members { dir: tempfile::tempdir()?, addresses: reserved.as_chunks().0.to_vec() })
    }

    fn data_dir(&self, member: usize) -> PathBuf {
        self.dir.path().join(member.to_string())
    }

    async fn start(&self, member: usize, secret: &str) -> Result<Broker> {
        let list = self.addresses.iter().map(|[listen, _]| listen.to_string().parse());
        let list: Vec<HostPort> = list.collect::<Result<_, _>>()?;
        let mut config = Config::new(self.data_dir(member));
        [config.network.listen, config.network.peer_listen] = self.addresses[member];
        config.network.advertise = Some(list[member].clone());
        (config.broker.shards, config.admin_listen) = (1, None);
        config.set_members(&list, secret)?;
        Ok(Broker::from_config(config).await?)
    }

    async fn start_all(&self) -> Result<[Broker; 3]> {
        let [a, b, c] = [0, 1, 2].map(|member| Box::pin(self.start(member, SECRET)));
        let started = timeout(HANG_TIMEOUT, async { tokio::try_join!(a, b, c) }).await;
        Ok(started.context("the members form no cluster")??.into())
    }
}

/// Waits until all three vote, so that the cluster survives the loss of one.
async fn wait_for_three_voters(broker: &Broker) -> Result<()> {
    let client = RawClient::connect(broker).await?;
    wait_until("all vote", async || {
        Ok(matches!(
            client.rpc(request::Body::CheckInSync(CheckInSyncRequest {})).await?,
            response::Body::CheckInSync(check) if check.waiting_for.is_none() && check.warnings.is_empty()
        ))
    })
    .await
}

/// Appends one record at the partition's leader, and returns its offset.
async fn append(brokers: &[Broker], partition: TopicPartition) -> Result<Offset> {
    let appending = async {
        loop {
            for broker in brokers {
                let client = RawClient::connect(broker).await?;
                if let (mut stream, Answer::Opened(_)) = client.produce(partition).await? {
                    stream.send.write_all(&batch(&["kept"])?).await?;
                    return stream.read_ack().await;
                }
            }
        }
    };
    timeout(HANG_TIMEOUT, appending).await.context("the partition has no leader")?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standalone_directory_is_refused_unless_it_is_the_first_member() -> Result<()> {
    let members = Members::new()?;
    for member in [0, 1] {
        Broker::builder().data_dir(members.data_dir(member)).shards(1).start().await?.shutdown().await;
    }
    let rejected = members.start(1, SECRET).await.err().context("it serves a second cluster")?;
    ensure!(format!("{rejected:#}").contains("a cluster of its own"), "{rejected:#}");
    members.start(0, SECRET).await?.shutdown().await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_form_one_cluster_and_keep_their_ids_and_records_when_disks_are_lost() -> Result<()> {
    let members = Members::new()?;
    let mut brokers = Vec::from(members.start_all().await?);
    let cluster = brokers[0].cluster_id().to_owned();
    let mut ids: Vec<_> = brokers.iter().map(|broker| broker.id().0).collect();
    ids[1..].sort_unstable();
    ensure!(ids == [1, 2, 3] && brokers.iter().all(|broker| broker.cluster_id() == cluster), "{ids:?}");
    wait_for_three_voters(&brokers[0]).await?;
    let partition = RawClient::connect(&brokers[0]).await?.create_topic("orders", &[]).await?;
    ensure!(append(&brokers, partition).await? == Offset(0));
    // The second loss leaves a quorum only if the first member has its vote back.
    for member in [0, 1] {
        let lost = brokers.remove(member);
        let id = lost.id();
        lost.shutdown_without_handover().await;
        std::fs::remove_dir_all(members.data_dir(member))?;
        let returned = timeout(HANG_TIMEOUT, members.start(member, SECRET)).await??;
        ensure!((returned.id(), returned.cluster_id()) == (id, cluster.as_str()));
        brokers.insert(member, returned);
        wait_for_three_voters(&brokers[2]).await?;
        ensure!(append(&brokers, partition).await? == Offset(member as u64 + 1), "records were lost");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_first_member_without_its_disk_founds_no_second_cluster() -> Result<()> {
    let members = Members::new()?;
    let [first, second, third] = members.start_all().await?;
    let cluster = first.cluster_id().to_owned();
    wait_for_three_voters(&first).await?;
    first.shutdown().await;
    std::fs::remove_dir_all(members.data_dir(0))?;
    let guessed = timeout(DISCOVERY_ROUND_TIME, members.start(0, &SECRET.replace('0', "1"))).await;
    ensure!(guessed.is_err(), "it started with another secret: {guessed:?}");

    tokio::join!(second.shutdown_without_handover(), third.shutdown_without_handover());
    let mut first = Box::pin(members.start(0, SECRET));
    ensure!(
        timeout(DISCOVERY_ROUND_TIME, &mut first).await.is_err(),
        "it started while the others were down"
    );
    let all = async {
        tokio::try_join!(first, Box::pin(members.start(1, SECRET)), Box::pin(members.start(2, SECRET)))
    };
    let (first, _second, _third) = timeout(HANG_TIMEOUT, all).await??;
    ensure!((first.id().0, first.cluster_id()) == (1, cluster.as_str()));
    Ok(())
}
