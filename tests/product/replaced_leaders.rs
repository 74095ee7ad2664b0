//! A leader that was replaced without noticing it reports neither an overwritten value nor an outdated end offset.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire::drill::relay::Conditions;
use quire_client::{
    BrokerId, Client, Condition, KeyHash, NewTopic, Offset, PartitionIndex, Position, Record,
};
use quire_test_support::eventually;
use quire_tests::load::TOPIC;

use crate::operator::Operator;
use crate::support::{describe_partitions, until, wait_in_sync};

const KEY: &str = "k";
const PARTITION: PartitionIndex = PartitionIndex(0);

/// Three brokers, and one partition whose key has the value `old`.
struct Scenario {
    operator: Operator,
    leader: BrokerId,
    others: [BrokerId; 2],
}

impl Scenario {
    async fn start(is_leader_controller: bool) -> Result<Scenario> {
        Scenario::start_with(is_leader_controller, &[]).await
    }

    async fn start_with(is_leader_controller: bool, settings: &[&str]) -> Result<Scenario> {
        let mut operator = Operator::start_three(settings, Some(1)).await?;
        let status = operator.wait_for_status(|status| status["controller"].is_u64()).await?;
        let mut replicas = [1, 2, 3].map(BrokerId);
        replicas.sort_by_key(|id| (status["controller"] == id.0) != is_leader_controller);
        let [leader, others @ ..] = replicas;
        let client = operator.node(leader.0.into()).client().await?;
        let topic = NewTopic::new(TOPIC).partitions(1).replicas(3).config("key.index.enable", "true");
        client.admin().create_topic(topic).await?;
        client.admin().reassign(TOPIC, PARTITION, Some(&replicas)).await?;
        until("the chosen broker leads", async || {
            client.admin().elect_preferred_leaders(Some(TOPIC)).await?;
            Ok(describe_partitions(&client).await?[0].leader == Some(leader))
        })
        .await?;
        client.producer().build().send(TOPIC, Record::new(KEY, "old")).await?;
        wait_in_sync(&client, TOPIC).await?;
        Ok(Scenario { operator, leader, others })
    }

    /// Connects without waiting for the broker to be ready.
    async fn connect(&mut self, broker: BrokerId) -> Result<Client> {
        Ok(Client::connect_with(self.operator.node(broker.0.into()).profile()?).await?)
    }

    /// Returns a client that has the old leader in its metadata.
    async fn client_of_leader(&mut self) -> Result<Client> {
        let client = self.connect(self.leader).await?;
        client.latest(TOPIC, KEY).await?.context("the key has a record")?;
        Ok(client)
    }

    /// Sets the links between the leader and the other brokers. Clients reach all brokers throughout.
    fn set_links(&self, conditions: Conditions) {
        for other in self.others {
            self.operator.cluster.set_link(self.leader, other, conditions);
            self.operator.cluster.set_link(other, self.leader, conditions);
        }
    }

    /// Waits for a successor, and writes the value `new` there.
    async fn overwrite(&mut self) -> Result<Offset> {
        let client = self.connect(self.others[0]).await?;
        until("another broker leads", async || {
            let topic = client.admin().describe_topic_metadata(TOPIC).await?;
            Ok(topic.partitions[0].leader.is_some_and(|id| id != self.leader))
        })
        .await?;
        Ok(client.producer().build().send(TOPIC, Record::new(KEY, "new")).await?.offset)
    }
}

async fn read_value(client: &Client) -> Result<String> {
    let record = client.latest(TOPIC, KEY).await?.context("the key has a record")?;
    Ok(record.value_str().context("text")?.to_owned())
}

async fn read_end(client: &Client) -> Result<Offset> {
    eventually(async || Ok(client.admin().list_offsets(TOPIC, [(PARTITION, Position::End)]).await?[0].offset))
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_link_returns_serves_no_key_until_its_metadata_have_caught_up() -> Result<()> {
    let mut scenario = Scenario::start(false).await?;
    let leader = scenario.leader;
    let (lister, trimmer) = (scenario.client_of_leader().await?, scenario.client_of_leader().await?);
    scenario.set_links(Conditions::CUT);
    let written = scenario.overwrite().await?;
    scenario.operator.ensure_logged_once(leader.0.into(), "may be cut off from the others").await?;
    // A leader that has given up on the controller must not report its own end, or accept trims that its successor never sees.
    let trim = trimmer.admin().plan_trim(TOPIC, [(PARTITION, written)]).await;
    assert_eq!((read_end(&lister).await? > written, trim.is_err()), (true, true));
    scenario.set_links(Conditions::default());

    // Each new client takes its metadata from the old leader as soon as that reports a controller.
    let profile = scenario.operator.node(leader.0.into()).profile()?;
    let observer = scenario.connect(scenario.others[0]).await?;
    let read_repeatedly = async {
        loop {
            let read = async || read_value(&Client::connect_with(profile.clone()).await?).await;
            let value = eventually(read).await?;
            ensure!(value == "new", "the key had the value {value:?}");
        }
    };
    tokio::select! {
        failed = read_repeatedly => failed,
        is_back = wait_in_sync(&observer, TOPIC) => is_back,
    }
}

/// A process that resumes serves requests before its heartbeat task notices the expired session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_paused_leader_reports_no_outdated_value_end_or_conflict_when_it_resumes() -> Result<()> {
    let mut scenario = Scenario::start(false).await?;
    let node = scenario.leader.0.into();
    let (reader, lister) = (scenario.client_of_leader().await?, scenario.client_of_leader().await?);
    let producer = scenario.client_of_leader().await?.producer().build();
    scenario.operator.node(node).pause()?;
    // Otherwise the new metadata would race with the requests.
    scenario.set_links(Conditions::CUT);
    let written = scenario.overwrite().await?;
    scenario.operator.node(node).resume()?;

    // The old leader's log ends one record earlier. The key is another, so that the read is not affected.
    let append = producer.send_if(
        TOPIC,
        [Record::new("other", "next")],
        Condition::end_offset(PARTITION, Offset(written.0 + 1)),
    );
    let (value, end, appended) = tokio::join!(read_value(&reader), read_end(&lister), append);
    assert_eq!((value?.as_str(), end? > written, appended?.offset.0), ("new", true, written.0 + 1));
    Ok(())
}

/// A controller that is cut off still accepts its own heartbeats.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_controller_that_is_cut_off_serves_no_key_once_it_is_replaced() -> Result<()> {
    let mut scenario = Scenario::start(true).await?;
    let reader = scenario.client_of_leader().await?;
    scenario.set_links(Conditions::CUT);
    scenario.overwrite().await?;
    assert_eq!(read_value(&reader).await?, "new");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_sole_replica_that_is_cut_off_serves_a_key_only_if_no_other_broker_can_have_it() -> Result<()> {
    let mut scenario = Scenario::start(false).await?;
    let (sole, other) = (scenario.leader, scenario.others[0]);
    let (client, of_other) = (scenario.connect(sole).await?, scenario.connect(other).await?);
    let (admin, own) = (client.admin(), KeyHash::Murmur2.partition(KEY.as_bytes(), 2));
    let foreign = PartitionIndex(1 - own.0);
    for (name, places) in
        [("spread", vec![(own, sole), (foreign, other)]), ("single", vec![(PARTITION, sole)])]
    {
        let topic = NewTopic::new(name).partitions(places.len() as u32).replicas(1);
        admin.create_topic(topic.config("key.index.enable", "true")).await?;
        for (partition, broker) in places {
            admin.reassign(name, partition, Some(&[broker])).await?;
            until("the chosen broker has the only replica", async || {
                let topic = admin.describe_topic_metadata(name).await?;
                let described = &topic.partitions[partition.0 as usize];
                Ok(described.leader == Some(broker) && described.replicas == [broker])
            })
            .await?;
        }
        client.producer().build().send(name, Record::new(KEY, "old")).await?;
    }
    // This client's first metadata of the topics are from after their first key.
    let client = scenario.connect(sole).await?;
    for name in ["spread", "single"] {
        client.latest(name, KEY).await?.context("the key has a record")?;
    }

    scenario.set_links(Conditions::CUT);
    of_other.producer().build().enqueue_to("spread", foreign, Record::new(KEY, "new")).await?.await?;

    let reader = |name: &str| client.key_reader(name, KEY).retry_timeout(Duration::ZERO);
    match reader("spread").latest().await {
        Ok(last) => assert_eq!(last.context("the key has a record")?.value_str(), Some("new")),
        Err(error) => assert!(error.is_retriable(), "{error}"),
    }
    let producer = client.producer().delivery_timeout(Duration::from_secs(1)).build();
    let outdated =
        producer.send_if("spread", [Record::new(KEY, "next")], Condition::last_offset(KEY, Offset(0)));
    assert!(outdated.await.is_err(), "the key has a later record");
    assert_eq!(reader("single").latest().await?.context("the key has a record")?.value_str(), Some("old"));
    Ok(())
}

/// A leader without a lease lets the lookup wait, because this outage is longer than the client's retries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn one_lookup_of_the_end_outlasts_the_loss_of_the_controller() -> Result<()> {
    let mut scenario = Scenario::start(false).await?;
    let client = scenario.client_of_leader().await?;
    for other in scenario.others {
        scenario.operator.node(other.0.into()).kill()?;
    }
    scenario
        .operator
        .ensure_logged_once(scenario.leader.0.into(), "no heartbeat of this broker is answered")
        .await?;
    assert_eq!(client.admin().list_offsets(TOPIC, [(PARTITION, Position::End)]).await?[0].offset, Offset(1));
    Ok(())
}

/// The old leader still has its lease. The long session keeps that so for the whole test.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_has_missed_a_planned_change_serves_no_key() -> Result<()> {
    let mut scenario = Scenario::start_with(false, &["QUIRE_CLUSTER_SESSION_MS=60000"]).await?;
    let reader = scenario.client_of_leader().await?;
    let admin = scenario.connect(scenario.others[0]).await?.admin();
    scenario.set_links(Conditions::CUT);
    admin.reassign(TOPIC, PARTITION, Some(&scenario.others)).await?;
    scenario.overwrite().await?;
    assert_eq!(read_value(&reader).await?, "new");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_whose_metadata_lag_accepts_a_password_that_was_just_set() -> Result<()> {
    const PASSWORD: &str = "correct horse battery staple";
    let settings = ["QUIRE_CLUSTER_SESSION_MS=60000", "QUIRE_CLUSTER_ROUND_TRIP_MS_MAX=250"];
    let mut scenario = Scenario::start_with(false, &settings).await?;
    let admin = scenario.connect(scenario.others[1]).await?.admin();
    admin.create_user("billing").await?;
    let lagging = scenario.leader;
    for other in scenario.others {
        let slow = Conditions { delay: Duration::from_millis(200), ..Conditions::default() };
        scenario.operator.cluster.set_link(other, lagging, slow);
    }

    admin.set_password("billing", PASSWORD).await?;
    Client::connect_with(scenario.operator.node(lagging.0.into()).profile()?.password("billing", PASSWORD))
        .await?;
    Ok(())
}
