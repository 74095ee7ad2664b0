//! A log that starts inside a batch, for every way of reading it.

use std::assert_matches;

use quire_client::{
    Client, Condition, ConsumeError, NewTopic, Offset, Position, Record, SendIfError, Speed, Timestamp,
};

use crate::support::{KillableBroker, connect, partition, read_to_end, record_values, start_broker};
use crate::workers::group;

/// Checks the topic `t`, whose one batch had the values 0 to 5 and is trimmed before 3.
/// The key `old` has the first two, and `new` the rest.
async fn assert_starts_at_3(client: &Client) {
    let consumer = || client.consumer().topic("t");
    for (from, expected) in [
        (Position::Beginning, "345"),
        (Position::Offset(Offset(3)), "345"),
        (Position::BeforeEnd(5), "345"),
        (Position::BeforeEnd(2), "45"),
    ] {
        let records = read_to_end(consumer().from(from).build().await.expect("it is built")).await;
        assert_eq!(record_values(&records).concat(), expected, "{from:?}");
    }
    for from in [Position::Offset(Offset(2)), Position::Timestamp(Timestamp(0))] {
        let mut behind = consumer().from(from).build().await.expect("it is built");
        let deleted = behind.next().await.expect("an item").expect_err("its start is deleted");
        let (ConsumeError::OffsetOutOfRange { log_start, .. }
        | ConsumeError::TimeOutOfRange { log_start, .. }) = deleted
        else {
            panic!("{deleted:?}")
        };
        assert_eq!(log_start, Offset(3));
        behind.recover(deleted).expect("it continues");
        assert_eq!(record_values(&read_to_end(behind).await).concat(), "345");
    }
    let replay = client.replay().topic("t").speed(Speed::FlatOut);
    assert_eq!(replay.rehearse().await.expect("it is read").records, 3);

    assert_eq!(client.latest("t", "old").await, Ok(None));
    assert_eq!(record_values(&client.history("t", "new").await.expect("it is read")).concat(), "345");
    let stale = Condition::last_offset("old", Some(Offset(1)));
    let refused = client.producer().build().send_if("t", [Record::new("old", "stale")], stale).await;
    assert_matches!(refused, Err(SendIfError::Conflict { current: None, .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn no_reader_gets_a_record_before_a_log_start_inside_a_batch() {
    let KillableBroker { broker, client, dir } = KillableBroker::start().await;
    let topic = NewTopic::new("t").config("key.index.enable", "true");
    client.admin().create_topic(topic).await.expect("created");
    let batch = (0..6).map(|number| Record::new(if number < 2 { "old" } else { "new" }, number.to_string()));
    let empty = Condition::end_offset(partition(0), Offset(0));
    client.producer().build().send_if("t", batch, empty).await.expect("acknowledged");
    let trimmed = client.admin().trim_topic("t", [(partition(0), Offset(3))]).await.expect("deleted");
    assert_eq!(trimmed[&partition(0)], Offset(3));
    assert_starts_at_3(&client).await;
    let mut member = group(&client).build().expect("it is built");
    assert_eq!(member.next().await.expect("it is read").offset, Offset(3));
    member.leave().await.expect("it leaves");

    let address = broker.address();
    drop(broker);
    let broker = start_broker(dir.path(), address).await;
    assert_starts_at_3(&connect(&broker).await).await;
}
