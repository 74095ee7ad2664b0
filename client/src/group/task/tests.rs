use quire_protocol::rpc::control::GroupHeartbeatResponse;

use super::*;
use crate::client::Client;
use crate::fixtures::{partition_to_read, test_partition};
use crate::group::membership;
use crate::group::membership::Settings;
use crate::metadata::tests::led_by;

fn named_partitions(partitions: &[u32]) -> Partitions {
    partitions.iter().map(|partition| (test_partition(*partition), "t".into())).collect()
}

fn partitions_to_read(partitions: &[u32]) -> Vec<PartitionToRead> {
    let topic = Arc::new(led_by(7, &[None, None]));
    partitions.iter().map(|partition| partition_to_read(&topic, *partition, 3)).collect()
}

fn assignment_response(partitions: &[u32]) -> Input {
    let assigned = membership::encode_partitions(partitions.iter().copied().map(test_partition));
    Input::Response(Ok(GroupHeartbeatResponse {
        member_epoch: 1,
        heartbeat_interval_ms: 1000,
        has_assignment: true,
        assignment: assigned,
        revision: 1,
        ..GroupHeartbeatResponse::default()
    }))
}

/// A task that has queued its join. It is never polled, so no request is sent.
struct TaskFixture {
    task: Task,
    events: mpsc::UnboundedReceiver<Event>,
}

impl TaskFixture {
    fn new() -> TaskFixture {
        let now = Instant::now();
        let client = Client::unconnected();
        let settings = Settings {
            group: "g".into(),
            topics: vec!["t".into()],
            assignor: "sticky".into(),
            instance_id: String::new(),
            rack: String::new(),
            client_name: "test".into(),
            session_timeout: None,
            rebalance_timeout: Duration::from_secs(60),
            reads_max: 10,
            has_own_offsets: false,
            reads_retries: false,
        };
        let options = Options {
            from: Position::Beginning,
            isolation: IsolationLevel::ReadCommitted,
            retry_timeout: Duration::from_secs(60),
            poll_interval: Duration::from_secs(300),
        };
        let (events, emitted) = mpsc::unbounded_channel();
        let coordinator = Coordinator::new(client.clone(), "g".into());
        let consumer = ConsumerLink {
            events,
            polls: Arc::new(PollTracker::new(now)),
            session: Arc::default(),
            monitor: crate::group::tests::test_consumer(false).monitor(),
            lookup: StartOffsetLookup {
                runtime: tokio::runtime::Handle::current(),
                coordinator: Arc::new(Coordinator::new(client.clone(), "g".into())),
                client,
                from: options.from,
                range_starts: Arc::default(),
                isolation: options.isolation,
                time_max: options.retry_timeout,
            },
        };
        let mut task = Task::new(coordinator, Membership::new(now, settings, "m".into()), options, consumer);
        task.handle(Input::TimePassed);
        TaskFixture { task, events: emitted }
    }

    fn emitted_events(&mut self) -> Vec<String> {
        let mut emitted = Vec::new();
        while let Ok(event) = self.events.try_recv() {
            emitted.push(match event {
                Event::Take(incarnation, additions) => format!("take {} in {incarnation}", additions.len()),
                Event::Release(incarnation, ids) => format!("release {} in {incarnation}", ids.len()),
                Event::Lose(ids) => format!("lose {}", ids.len()),
                Event::SessionDeadline(deadline) => format!("session until {deadline:?}"),
                Event::Lapse => "lapse".to_owned(),
                Event::Fail(error) => format!("fail: {error}"),
            });
        }
        emitted
    }
}

/// A start offset lookup may finish after the member was fenced. Two members would then read one partition.
#[tokio::test]
async fn partitions_prepared_before_fencing_are_not_read() {
    let mut rig = TaskFixture::new();
    rig.task.handle(assignment_response(&[0, 1]));
    assert_eq!(rig.task.preparing.len(), 1);
    rig.task.handle(Input::PollTimedOut);
    assert!(rig.task.preparing.is_empty(), "the lookup is cancelled");
    rig.task.handle(Input::Polled);
    rig.task.handle(assignment_response(&[1]));
    let prepared = |incarnation, partitions: &[u32]| StartOffsets {
        incarnation,
        partitions: named_partitions(partitions),
        found: Ok(partitions_to_read(partitions)),
    };
    rig.task.on_start_offsets(prepared(0, &[0, 1]));
    rig.task.on_start_offsets(prepared(1, &[1]));
    assert_eq!(rig.emitted_events(), ["lose 2", "take 1 in 1"]);
}

/// Otherwise a group that starts at the log end and restarts before its first commit would skip records.
#[tokio::test]
async fn start_offset_is_committed_before_reading() {
    let new = |partitions: &[u32]| {
        let new = partitions_to_read(partitions)
            .into_iter()
            .map(|partition_to_read| PartitionToRead { is_new: true, ..partition_to_read });
        new.collect::<Vec<_>>()
    };
    let prepared = |incarnation, found: Vec<PartitionToRead>| StartOffsets {
        incarnation,
        partitions: named_partitions(&[0, 1]),
        found: Ok(found),
    };
    let wanted = |rig: &mut TaskFixture| {
        let started = rig.task.commits.start(Instant::now(), &rig.task.membership);
        started.request.map(|(_, offsets)| {
            offsets.into_iter().map(|(id, reached)| (id.partition.0, reached.offset.0)).collect::<Vec<_>>()
        })
    };
    let mut rig = TaskFixture::new();
    rig.task.handle(assignment_response(&[0, 1]));
    rig.task.on_start_offsets(prepared(0, [partitions_to_read(&[0]), new(&[1])].concat()));
    assert_eq!(rig.emitted_events(), ["take 1 in 0"], "the other waits");
    assert_eq!(wanted(&mut rig), Some(vec![(1, 3)]));
    rig.task.on_commit_response(Ok(Refused::new()));
    assert_eq!(rig.emitted_events(), ["take 1 in 0"]);
    // The member loses its partitions before the commit completes.
    let mut rig = TaskFixture::new();
    rig.task.handle(assignment_response(&[0, 1]));
    rig.task.on_start_offsets(prepared(0, new(&[0, 1])));
    assert_eq!(wanted(&mut rig), Some(vec![(0, 3), (1, 3)]));
    rig.task.handle(Input::PollTimedOut);
    rig.task.on_commit_response(Ok(Refused::new()));
    assert_eq!(rig.emitted_events(), ["lose 2"]);
}
