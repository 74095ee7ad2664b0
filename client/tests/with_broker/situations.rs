//! Runs every way to consume through the same ordinary situations. docs/rust.md has the table, and the reasons for its differences.

use std::time::Duration;

use quire_client::{
    Acl, AclOperation, Attempt, Client, ConsumeError, ConsumedRecord, ErrorCode, HandlerError, NewTopic,
    Offset, PoolError, Position, SendError, Speed, TopicAlteration, TransformError,
};
use quire_testing::TestBroker;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::sharing::configure_group;
use crate::support::{TIMEOUT, fast_retry_config, partition, record};

use Outcome::{Ends, Fails, Reads};

/// The records between `first` and `last`. They exceed every buffer, so a way needs the broker to reach `last`.
const FILLERS: u64 = 20;
const FILLER_BYTES: usize = 64 << 10;
const SHORT_RETRY_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Consumer,
    Replay,
    Group,
    Pool,
    Transform,
    ShareGroup,
}

const WAYS: [Way; 6] = [Way::Consumer, Way::Replay, Way::Group, Way::Pool, Way::Transform, Way::ShareGroup];

#[derive(Debug, Clone, PartialEq, Eq)]
enum Outcome {
    /// The next record that is no filler has this value.
    Reads(&'static str),
    Ends,
    /// It ends with an error, which has this code.
    Fails(Option<ErrorCode>),
}

/// A broker with the topic `t`, and a user `app` that may do everything.
struct Stage {
    broker: TestBroker,
    app: Client,
    from: Position,
    retry_timeout: Duration,
    /// Every way waits in its first record until this is set.
    is_open: watch::Sender<bool>,
    is_stopped: watch::Sender<bool>,
}

/// One way, as a program would run it.
#[derive(Clone)]
struct Program {
    client: Client,
    from: Position,
    retry_timeout: Duration,
    values: mpsc::UnboundedSender<&'static str>,
    is_open: watch::Receiver<bool>,
    is_stopped: watch::Receiver<bool>,
}

struct Running {
    way: Way,
    values: mpsc::UnboundedReceiver<&'static str>,
    task: JoinHandle<Result<(), Option<ErrorCode>>>,
}

fn app_permission() -> Acl {
    Acl { principal: "app".into(), operation: AclOperation::Administer, prefix: String::new() }
}

impl Stage {
    async fn new() -> Stage {
        let broker = TestBroker::with_topic("t", 1).await;
        let admin = broker.client().admin();
        let profile = admin.create_user("app").await.expect("created");
        admin.add_acl(app_permission()).await.expect("granted");
        configure_group(broker.client(), "ShareGroup", &[]).await;

        let app =
            Client::builder().profile(profile).config(fast_retry_config()).connect_lazy().expect("a profile");
        let (is_open, is_stopped) = (watch::Sender::new(false), watch::Sender::new(false));
        let stage =
            Stage { broker, app, from: Position::Beginning, retry_timeout: TIMEOUT, is_open, is_stopped };
        stage.send(0, "first").await;
        for _ in 0..FILLERS {
            stage.send(0, &"-".repeat(FILLER_BYTES)).await;
        }
        stage
    }

    async fn send(&self, to: u32, value: &str) {
        let producer = self.broker.client().producer().build();
        producer.send_to("t", partition(to), record(value.to_owned())).await.expect("acknowledged");
    }

    fn start(&self) -> Vec<Running> {
        let start = |way| {
            let (sender, values) = mpsc::unbounded_channel();
            let program = Program {
                client: self.app.clone(),
                from: self.from,
                retry_timeout: self.retry_timeout,
                values: sender,
                is_open: self.is_open.subscribe(),
                is_stopped: self.is_stopped.subscribe(),
            };
            Running { way, values, task: tokio::spawn(program.run(way)) }
        };
        WAYS.map(start).into()
    }

    /// Starts every way, and waits until each is in its first record.
    async fn start_reading(&self) -> Vec<Running> {
        let mut ways = self.start();
        expect(&mut ways, Reads("first"), &[]).await;
        ways
    }

    fn open(&self) {
        self.is_open.send_replace(true);
    }
}

/// Checks that every way has the `usual` outcome, except the listed ones.
async fn expect(ways: &mut [Running], usual: Outcome, exceptions: &[(Way, Outcome)]) {
    for Running { way, values, task } in ways {
        let expected = exceptions.iter().find(|(of, _)| of == way).map_or(&usual, |(_, outcome)| outcome);
        let outcome = async {
            loop {
                match values.recv().await {
                    // A failure may repeat the first record.
                    Some("first") if *expected != Reads("first") => {}
                    Some(value) => return Reads(value),
                    None => return task.await.expect("no panic").map_or_else(Fails, |()| Ends),
                }
            }
        };
        assert_eq!(timeout(TIMEOUT, outcome).await.as_ref(), Ok(expected), "{way:?}");
    }
}

impl Program {
    async fn handle(&self, record: &ConsumedRecord) {
        if let Some(value) =
            ["first", "aborted", "last"].into_iter().find(|value| record.value_str() == Some(value))
        {
            let _ = self.values.send(value);
        }
        let _ = self.is_open.clone().wait_for(|is_open| *is_open).await;
    }

    async fn wait_for_stop(&self) {
        let _ = self.is_stopped.clone().wait_for(|is_stopped| *is_stopped).await;
    }

    async fn run(self, way: Way) -> Result<(), Option<ErrorCode>> {
        let name = format!("{way:?}");
        let plain = self
            .client
            .consumer()
            .topic("t")
            .from(self.from)
            .memory_bytes(1)
            .retry_timeout(self.retry_timeout);
        let group = plain.clone().group(&name).session_timeout(Duration::from_secs(6));
        let of_handler = self.clone();
        let handler = async move |record: Attempt| -> Result<(), HandlerError> {
            of_handler.handle(&record).await;
            Ok(())
        };

        let code = |error: ConsumeError| error.code();
        match way {
            Way::Consumer => self.run_until_stop(self.consume(plain.follow(true))).await.map_err(code),
            Way::Replay => self.run_until_stop(self.replay()).await.map_err(code),
            Way::Group => self.run_group(group).await.map_err(code),
            Way::Pool => group
                .workers(1)
                .records_in_hand(1)
                .run(handler, self.wait_for_stop())
                .await
                .map(drop)
                .map_err(pool_code),
            Way::Transform => self.transform(group).await,
            Way::ShareGroup => {
                let member = self.client.share_group(name).topics(["t"]);
                member.run(handler, self.wait_for_stop()).await.map(drop).map_err(pool_code)
            }
        }
    }

    async fn run_until_stop(
        &self,
        work: impl Future<Output = Result<(), ConsumeError>>,
    ) -> Result<(), ConsumeError> {
        tokio::select! {
            biased;
            () = self.wait_for_stop() => Ok(()),
            result = work => result,
        }
    }

    async fn consume(&self, consumer: quire_client::ConsumerBuilder) -> Result<(), ConsumeError> {
        let mut consumer = consumer.build().await?;
        while let Some(next) = consumer.next().await {
            match next {
                Ok(record) => self.handle(&record).await,
                Err(error) => consumer.recover(error)?,
            }
        }
        Ok(())
    }

    async fn replay(&self) -> Result<(), ConsumeError> {
        let replay = self.client.replay().topic("t").from(self.from).speed(Speed::FlatOut);
        let mut replay = replay.memory_bytes(1).retry_timeout(self.retry_timeout).build().await?;
        while let Some(next) = replay.next().await {
            match next {
                Ok(record) => self.handle(&record).await,
                Err(error) => replay.recover(error)?,
            }
        }
        Ok(())
    }

    async fn run_group(&self, group: quire_client::GroupConsumerBuilder) -> Result<(), ConsumeError> {
        let mut member = group.start().await?;
        let reading = async {
            loop {
                match member.next().await {
                    Ok(record) => self.handle(&record).await,
                    Err(error) if error.is_fatal() => return Err(error),
                    Err(_) => {}
                }
            }
        };
        self.run_until_stop(reading).await?;
        Ok(member.leave().await?)
    }

    async fn transform(&self, input: quire_client::GroupConsumerBuilder) -> Result<(), Option<ErrorCode>> {
        let producer =
            self.client.producer().delivery_timeout(self.retry_timeout.max(Duration::from_secs(2)));
        let mut producer = producer.transactional("transform").build().expect("a valid id");
        let of_handler = self.clone();
        let ended = producer.transform(input, self.wait_for_stop(), async move |record, _| {
            of_handler.handle(&record).await;
            Ok::<_, SendError>(())
        });
        ended.await.map_err(|error| match error {
            TransformError::Consume(error) => error.code(),
            TransformError::Transaction(error) => error.code(),
            other => panic!("{other}"),
        })
    }
}

fn pool_code(error: PoolError) -> Option<ErrorCode> {
    match error {
        PoolError::Consume(error) => error.code(),
        PoolError::Leave(error) => error.code(),
        other => panic!("{other}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_topic_fails_the_start() {
    let stage = Stage::new().await;
    stage.broker.client().admin().delete_topic("t").await.expect("deleted");
    expect(&mut stage.start(), Fails(Some(ErrorCode::UnknownTopic)), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_permission_fails_the_start() {
    let stage = Stage::new().await;
    stage.broker.client().admin().remove_acl(app_permission()).await.expect("withdrawn");
    expect(&mut stage.start(), Fails(Some(ErrorCode::NotAuthorized)), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn withdrawn_permission_is_fatal() {
    let stage = Stage::new().await;
    stage.send(0, "last").await;
    let mut ways = stage.start_reading().await;
    stage.broker.client().admin().remove_acl(app_permission()).await.expect("withdrawn");
    stage.open();
    expect(&mut ways, Fails(Some(ErrorCode::NotAuthorized)), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn start_waits_for_the_end_of_an_outage() {
    let mut stage = Stage::new().await;
    stage.broker.stop().await;
    let mut ways = stage.start();
    sleep(SHORT_RETRY_TIMEOUT).await;
    stage.broker.restart().await;
    expect(&mut ways, Reads("first"), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_ways_with_a_stop_signal_wait_for_longer_than_the_retry_timeout_to_start() {
    let mut stage = Stage { retry_timeout: SHORT_RETRY_TIMEOUT, ..Stage::new().await };
    stage.broker.stop().await;
    let mut ways = stage.start();
    let (without_signal, with_signal) = ways.split_at_mut(3);
    expect(without_signal, Fails(None), &[]).await;

    stage.broker.restart().await;
    expect(with_signal, Reads("first"), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_ends_the_wait_for_a_start() {
    let mut stage = Stage::new().await;
    stage.broker.stop().await;
    let mut ways = stage.start();
    stage.is_stopped.send_replace(true);
    // A program gives up the start of a group's loop by dropping its future, as it does for a consumer.
    ways.retain(|running| running.way != Way::Group);
    expect(&mut ways, Ends, &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_continues_after_an_outage_that_outlasts_the_retry_timeout() {
    let mut stage = Stage::new().await;
    stage.send(0, "last").await;
    stage.app.health().await.expect("connected");
    stage.retry_timeout = 5 * SHORT_RETRY_TIMEOUT;
    let mut ways = stage.start_reading().await;

    stage.broker.stop().await;
    stage.open();
    sleep(2 * stage.retry_timeout).await;
    stage.broker.restart().await;
    expect(&mut ways, Reads("last"), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stop_during_an_outage_ends_soon_and_reports_the_missing_commit() {
    let mut stage = Stage { retry_timeout: 5 * SHORT_RETRY_TIMEOUT, ..Stage::new().await };
    let mut ways = stage.start_reading().await;
    stage.broker.stop().await;
    stage.is_stopped.send_replace(true);
    stage.open();

    for Running { way, task, .. } in &mut ways {
        let ended = timeout(TIMEOUT, task).await.expect("in time").expect("no panic");
        assert_eq!(ended.is_ok(), matches!(way, Way::Consumer | Way::Replay), "{way:?}: {ended:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_continues_behind_deleted_records() {
    let stage = Stage::new().await;
    stage.send(0, "last").await;
    let mut ways = stage.start_reading().await;
    stage
        .broker
        .client()
        .admin()
        .trim_topic("t", [(partition(0), Offset(FILLERS + 1))])
        .await
        .expect("trimmed");
    stage.open();
    expect(&mut ways, Reads("last"), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_members_follow_a_topic_that_is_created_again() {
    let stage = Stage::new().await;
    let mut ways = stage.start_reading().await;
    stage.broker.client().admin().delete_topic("t").await.expect("deleted");
    stage.open();
    let (without_group, members) = ways.split_at_mut(2);
    expect(without_group, Fails(Some(ErrorCode::UnknownTopic)), &[]).await;

    stage.broker.create_topic(NewTopic::new("t")).await;
    stage.send(0, "last").await;
    expect(members, Reads("last"), &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn added_partition_is_read_except_by_a_replay() {
    let stage = Stage::new().await;
    let mut ways = stage.start_reading().await;
    stage
        .broker
        .client()
        .admin()
        .alter_topic(TopicAlteration::new("t").partitions(2))
        .await
        .expect("altered");
    stage.send(1, "last").await;
    stage.open();
    expect(&mut ways, Reads("last"), &[(Way::Replay, Ends)]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn start_offset_beyond_the_end_fails_only_without_a_group() {
    let stage = Stage { from: Position::Offset(Offset(1000)), ..Stage::new().await };
    let mut ways = stage.start();
    // A share group has no start offset.
    ways.retain(|running| running.way != Way::ShareGroup);
    stage.open();

    let refused = Fails(Some(ErrorCode::OffsetOutOfRange));
    let exceptions = [(Way::Consumer, refused.clone()), (Way::Replay, refused)];
    let sending = async {
        loop {
            stage.send(0, "last").await;
            sleep(SHORT_RETRY_TIMEOUT).await;
        }
    };
    tokio::select! {
        () = expect(&mut ways, Reads("last"), &exceptions) => {}
        () = sending => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn aborted_records_are_skipped() {
    let stage = Stage::new().await;
    let mut producer = crate::transactions::start_producer(stage.broker.client(), "aborting").await;
    let transaction = producer.transaction().await.expect("it begins");
    transaction.send("t", record("aborted")).await.expect("acknowledged");
    transaction.abort().await.expect("aborted");
    stage.send(0, "last").await;

    let mut ways = stage.start_reading().await;
    stage.open();
    expect(&mut ways, Reads("last"), &[]).await;
}
