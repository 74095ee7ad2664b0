//! The controller's rules for mirrors, and the check before a planned promotion.

use std::collections::BTreeMap;
use std::collections::BTreeSet;

use quire_engine::controller::image::Topic;
use quire_engine::controller::image::mirrors::{
    Gap, Halt, HaltKind, MirrorChange, MirrorEvent, MirrorState, PartitionMirror,
};
use quire_engine::controller::mirrors::{DISTANT_PRODUCER_IDS, MirrorReport, MirrorRequest, StartMirror};
use quire_engine::mirror::CopyProgress;
use quire_engine::mirror::promotion::{LocalCopy, Obstacle, SourceLogBounds, TopicSurvey, check_promotion};
use quire_protocol::{Offset, ProducerId, limits};

use super::*;

const SOURCE_TOPIC: Option<TopicId> = Some(TopicId([7; 16]));

fn start(change: impl FnOnce(&mut StartMirror)) -> Request {
    let (topic, source, cluster_id) = (small_topic("flights"), "kafka".into(), "k-1".into());
    let mut request =
        StartMirror { topic, source, cluster_id, topic_id: SOURCE_TOPIC, ..StartMirror::default() };
    change(&mut request);
    Request::Mirror(MirrorRequest::Start(request))
}

fn tracked_start(prefix: Option<&str>, source_settings: &str) -> Request {
    start(|it| {
        it.prefix = prefix.map(str::to_owned);
        it.topic.config = settings(source_settings);
    })
}

fn settings(text: &str) -> BTreeMap<String, String> {
    let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn halt(kind: HaltKind) -> MirrorEvent {
    MirrorEvent::Halted(Halt { kind, offset: Offset(5), message: "€".repeat(500) })
}

impl Cluster {
    fn with_mirror(partitions: u32) -> Cluster {
        let mut cluster = Cluster::with_brokers(1, 1);
        let set = [("sync".into(), "interval".into())].into();
        cluster.request(Request::ChangeTopicDefaults { set, unset: Vec::new() });
        cluster.forward(&start(|it| it.topic.partitions = partitions));
        cluster
    }

    /// Sends a request through its wire form, checks the stored forms and all sizes, and returns whether anything changed.
    fn forward(&mut self, request: &Request) -> bool {
        let before = self.log.len();
        let response = self.request(Request::decode(&request.encode()).expect("it decodes"));
        assert!(Response::decode(&response.encode()).is_ok());
        let mut bytes = 0;
        for record in &self.log[before..] {
            bytes += record.encode().len();
            assert_eq!(Record::decode(&record.encode()).as_ref(), Ok(record));
        }
        assert!(bytes < limits::PEER_MESSAGE_BYTES_MAX / 2);
        if self.mirrored().partitions.len() < 10 {
            assert_eq!(Image::decode_snapshot(&self.image().encode_snapshot()).as_ref(), Ok(self.image()));
        }
        bytes > 0
    }

    #[track_caller]
    fn assert_refusal_says(&mut self, request: Request, text: &str) {
        let message = self.try_request(request).expect_err("it is refused").to_string();
        assert!(message.contains(text), "{message}");
    }

    fn mirrored(&self) -> &Topic {
        self.image().topic_named("flights").expect("it exists")
    }

    fn mirror_facts(&self, index: u32) -> &PartitionMirror {
        self.mirrored().mirror.as_ref().expect("a mirror").partition(PartitionIndex(index))
    }

    fn mirror_report(&self, index: u32, epoch: u32, event: MirrorEvent) -> MirrorReport {
        let partition = TopicPartition { topic: self.mirrored().id, partition: PartitionIndex(index) };
        MirrorReport { partition, leader_epoch: LeaderEpoch(epoch), event }
    }

    fn report_mirror(&mut self, index: u32, epoch: u32, event: MirrorEvent) -> bool {
        self.forward(&Request::ReportMirrors(vec![self.mirror_report(index, epoch, event)]))
    }

    fn promotion(&self, ends: &[u64], is_forced: bool) -> Request {
        let ends = (0..).map(PartitionIndex).zip(ends.iter().copied().map(Offset)).collect();
        Request::Mirror(MirrorRequest::Promote {
            topics: vec![(self.mirrored().id, ends)],
            is_forced,
            keeps_all: false,
        })
    }
}

#[test]
fn start_creates_the_topic_once_and_leaves_the_sources_producer_ids() {
    let mut cluster = Cluster::with_mirror(2);
    assert_eq!(cluster.mirrored().overrides["sync"], "always");
    let next_id = cluster.image().next_producer_id();
    assert!(DISTANT_PRODUCER_IDS.contains(&next_id));
    assert!(!cluster.forward(&start(|_| ())));
    assert!(cluster.forward(&start(|it| it.topic.name = "second".into())));
    assert_eq!(cluster.image().next_producer_id(), next_id);

    cluster.create_topic(small_topic("local"));
    cluster.request(Request::DeleteTopic { name: "second".into() });
    assert_eq!(Vec::from_iter(cluster.image().mirrored_topics().map(|it| &*it.name)), ["flights"]);
    for (request, text) in [
        (start(|it| it.topic.name = "local".into()), "is not a mirror"),
        (start(|it| it.topic.name = "__consumer_offsets".into()), "is internal"),
        (start(|it| (it.topic.name, it.cluster_id) = ("own".into(), "c-1".into())), "is this cluster"),
        (start(|it| it.cluster_id = "k-2".into()), "cluster id \"k-1\""),
        (start(|it| it.source = "other".into()), "mirror of \"kafka\""),
        (start(|it| it.topic_id = Some(TopicId([8; 16]))), "created again"),
    ] {
        cluster.assert_refusal_says(request, text);
    }
}

#[test]
fn mirror_applies_the_sources_changes_and_keeps_an_operators_own_value() {
    let mut cluster = Cluster::with_mirror(1).with_rewritten_log(|record| match record {
        Record::MirrorChanged { change: MirrorChange::Tracked(_), .. } => None,
        other => Some(other),
    });
    let id = cluster.mirrored().id;
    let follow = |text| {
        Request::Mirror(MirrorRequest::FollowSettings {
            id,
            settings: settings(text),
            inherited: BTreeSet::new(),
        })
    };
    let current = |cluster: &Cluster| {
        let entries = BTreeMap::from_iter(cluster.mirrored().config.entries());
        ["cleanup.policy", "retention.ms", "retention.bytes"].map(|name| entries[name].clone()).join(" ")
    };
    assert!(!cluster.forward(&follow("retention.ms=-1")), "a mirror without stored settings follows nothing");
    cluster.forward(&tracked_start(None, "cleanup.policy=delete retention.ms=604800000 retention.bytes=-1"));
    cluster.set_topic_config("retention.bytes", "9000");
    for (source, expected) in [
        ("cleanup.policy=delete retention.ms=-1 retention.bytes=-1", "delete -1 9000"),
        ("cleanup.policy=delete retention.ms=5000 retention.bytes=7000", "delete 5000 7000"),
        ("cleanup.policy=compact retention.ms=5000 retention.bytes=7000", "compact 5000 7000"),
        ("cleanup.policy=delete retention.ms=6000 retention.bytes=7000", "compact 6000 7000"),
    ] {
        assert!(cluster.forward(&follow(source)));
        assert_eq!(current(&cluster), expected);
        assert!(!cluster.forward(&follow(source)));
    }
    cluster.forward(&cluster.promotion(&[], true));
    assert!(!cluster.forward(&follow("retention.ms=1000")));
}

#[test]
fn start_stores_its_widest_prefix() {
    let prefix = |cluster: &Cluster| cluster.mirrored().mirror.as_ref()?.tracking.as_ref()?.prefix.clone();

    let mut cluster = Cluster::with_mirror(1);
    for (given, stored) in [(Some("fl"), "fl"), (None, "fl"), (Some(""), ""), (Some("f"), "")] {
        cluster.forward(&tracked_start(given, ""));
        assert_eq!(prefix(&cluster).as_deref(), Some(stored));
    }
}

#[test]
fn changes_that_would_break_the_copy_wait_for_the_promotion() {
    let mut cluster = Cluster::with_mirror(1);
    let alter = || AlterTopic { name: "flights".into(), ..AlterTopic::default() };
    let changes = [
        AlterTopic { partitions: Some(3), ..alter() },
        AlterTopic { unset_config: vec!["sync".into()], ..alter() },
        AlterTopic { set_config: [("cleanup.policy".into(), "compact".into())].into(), ..alter() },
    ]
    .map(Request::AlterTopic);
    for change in changes.clone() {
        cluster.assert_refusal_says(change, "until 'quire mirror promote'");
    }
    let id = cluster.mirrored().id;
    let grow = |partitions| Request::Mirror(MirrorRequest::AddPartitions { id, partitions });
    cluster.set_topic_config("key.index.enable", "true");
    cluster.assert_refusal_says(grow(2), "key index");
    cluster.set_topic_config("key.index.enable", "false");
    assert_eq!([2, 2, 1].map(|count| cluster.forward(&grow(count))), [true, false, false]);
    cluster.assert_refusal_says(cluster.promotion(&[4], false), "more partitions");
    cluster.forward(&cluster.promotion(&[4, 0], false));
    assert!(!cluster.forward(&grow(3)));
    assert!((0..2).all(|index| cluster.report_mirror(index, 2, MirrorEvent::Promoted(Offset(4)))));
    assert!(changes.iter().all(|change| cluster.forward(change)));
}

#[test]
fn start_ends_only_the_halts_that_can_end() {
    let mut cluster = Cluster::with_mirror(9);
    assert!((0..).zip(HaltKind::ALL).all(|(index, kind)| cluster.report_mirror(index, 1, halt(kind))));
    assert!(!cluster.report_mirror(2, 1, halt(HaltKind::Trimmed)), "the first halt stays");
    cluster.assert_refusal_says(cluster.promotion(&[5; 9], false), "has halted in partition 0");
    for (accepts_gaps, halted, accepted) in [(false, 0..4, 0..0), (true, 2..4, 0..2)] {
        cluster.forward(&start(|it| it.accepts_gaps = accepts_gaps));
        assert!((0..9).filter(|index| cluster.mirror_facts(*index).halt.is_some()).eq(halted));
        assert!(
            (0..9).filter(|index| cluster.mirror_facts(*index).accepted_at == Some(Offset(5))).eq(accepted)
        );
    }
    assert!(!cluster.report_mirror(0, 1, halt(HaltKind::Trimmed)), "a late repetition is fenced");

    let gap =
        |from| MirrorEvent::Gap(Gap { kind: HaltKind::Trimmed, offsets: Offset(from)..Offset(from + 2) });
    assert_eq!([5, 5].map(|from| cluster.report_mirror(0, 2, gap(from))), [true, false]);
    assert!((1..=16).all(|number| cluster.report_mirror(0, 2, gap(10 * number))));
    let facts = cluster.mirror_facts(0);
    assert_eq!(
        (facts.accepted_at, facts.gaps.len(), facts.gaps[0].offsets.clone()),
        (None, 16, Offset(5)..Offset(12))
    );
}

#[test]
fn promotion_fences_leaders_and_ends_with_the_last_report() {
    let mut cluster = Cluster::with_mirror(2);
    let promoted = |offset| MirrorEvent::Promoted(Offset(offset));
    let aborting = |producer| MirrorEvent::Aborting(vec![(ProducerId(producer), Offset(3))]);
    assert!(cluster.report_mirror(1, 1, MirrorEvent::CaughtUp(NOW)));
    assert!(!cluster.report_mirror(0, 1, promoted(1)));
    let (planned, forced) = (cluster.promotion(&[10, 20], false), cluster.promotion(&[1, 2], true));
    assert_eq!([&planned, &planned].map(|it| cluster.forward(it)), [true, false]);
    assert_eq!([1, 2, 2].map(|epoch| cluster.report_mirror(0, epoch, promoted(10))), [false, true, false]);
    assert!(!cluster.report_mirror(1, 2, MirrorEvent::SourceEnd(Offset(30))));

    assert_eq!([&forced, &forced, &planned].map(|it| cluster.forward(it)), [true, false, false]);
    assert_eq!([8, 9].map(|producer| cluster.report_mirror(1, 3, aborting(producer))), [true, false]);
    assert_eq!(cluster.mirrored().mirror_state(), MirrorState::Promoting);
    assert!(cluster.report_mirror(1, 3, promoted(18)));
    assert_eq!(cluster.mirrored().mirror_state(), MirrorState::Writable);
    let expected = PartitionMirror {
        caught_up_at: Some(NOW),
        source_end: Some(Offset(20)),
        promotion_offset: Some(Offset(18)),
        aborted: vec![(ProducerId(8), Offset(3))],
        ..PartitionMirror::default()
    };
    assert_eq!(cluster.mirror_facts(1), &expected);
    assert_eq!(cluster.image().mirrored_topics().count(), 0);
    assert!(!cluster.forward(&forced));
    cluster.assert_refusal_says(start(|_| ()), "was promoted");
}

#[test]
fn messages_about_the_largest_topic_stay_within_their_limits() {
    let mut cluster = Cluster::with_mirror(limits::TOPIC_PARTITIONS_MAX);
    let halts = (0..limits::TOPIC_PARTITIONS_MAX)
        .map(|index| cluster.mirror_report(index, 1, halt(HaltKind::Trimmed)));
    for reports in Vec::from_iter(halts).chunks(limits::MIRROR_REPORTS_MAX) {
        assert!(cluster.forward(&Request::ReportMirrors(reports.to_vec())));
    }
    cluster.forward(&Request::AlterTopic(AlterTopic { name: "flights".into(), ..AlterTopic::default() }));
    assert!(cluster.forward(&start(|it| it.accepts_gaps = true)));
    assert!(cluster.forward(&cluster.promotion(&vec![Offset::MAX.0; 10_000], true)));
    let open = MirrorEvent::Aborting(vec![(ProducerId(1 << 62), Offset::MAX); 1024]);
    let reports =
        (0..limits::MIRROR_REPORTS_MAX as u32).map(|index| cluster.mirror_report(index, 3, open.clone()));
    assert!(cluster.forward(&Request::ReportMirrors(reports.collect())));
}

#[test]
fn planned_promotion_needs_a_complete_copy_of_a_quiet_source() {
    type Fault = fn(&mut [TopicSurvey; 2], &mut LocalCopy);
    fn log(start: u64, last_stable: u64, end: u64) -> Vec<Result<SourceLogBounds, String>> {
        vec![Ok(SourceLogBounds { start: Offset(start), last_stable: Offset(last_stable), end: Offset(end) })]
    }
    let check = |cluster: &Cluster, fault: Fault| {
        let survey = TopicSurvey {
            cluster_id: "k-1".into(),
            topic_id: SOURCE_TOPIC,
            logs: log(2, 9, 9),
            ..TopicSurvey::default()
        };
        let progress = CopyProgress { copied_to: Offset(9), is_verified: true, ..CopyProgress::default() };
        let mut surveys = [survey.clone(), survey];
        let mut copy = LocalCopy { progress, log_start: Offset(2), size_bytes: 700, ..LocalCopy::default() };
        fault(&mut surveys, &mut copy);
        match check_promotion(cluster.mirrored(), &surveys[0], &surveys[1], &[Ok(copy)]) {
            Ok(ends) => format!("ready at {}", ends[0].1),
            Err(Obstacle::Wait(why)) => format!("wait: {why}"),
            Err(Obstacle::Refuse(why)) => format!("refuse: {why}"),
        }
    };
    let cases: &[(Fault, &str)] = &[
        (|_, _| (), "ready at 9"),
        (|_, copy| copy.log_start = Offset(3), "ready at 9"),
        (
            |[_, later], _| later.cluster_id = "k-2".into(),
            "refuse: flights: the source is now the cluster k-2",
        ),
        (
            |[_, later], _| later.topic_id = Some(TopicId([8; 16])),
            "refuse: flights: the source's topic was deleted",
        ),
        (
            |[_, later], _| later.is_missing = true,
            "refuse: flights: the source's topic was deleted. Delete it here too, or keep this copy with 'quire mirror promote flights",
        ),
        (
            |[_, later], _| later.settings = settings("retention.ms=-1"),
            "refuse: flights: retention.ms is -1 at the source",
        ),
        (|[_, later], _| later.settings = settings("retention.ms=1000"), "ready at 9"),
        (|[_, later], _| later.settings = settings("delete.retention.ms=99999999999"), "ready at 9"),
        (
            |[_, later], _| later.settings = settings("cleanup.policy=compact"),
            "refuse: flights: cleanup.policy is compact at",
        ),
        (|[earlier, _], _| earlier.logs = log(2, 8, 8), "refuse: flights-0 is still being written"),
        (|[earlier, _], _| earlier.logs = log(2, 4, 5), "refuse: flights-0 is still being written"),
        (|[earlier, _], _| earlier.logs = log(2, 7, 8), "wait: flights-0: a transaction is open"),
        (|[_, later], _| later.logs = log(2, 10, 9), "refuse: flights-0 is still being written"),
        (|[_, later], _| later.logs = log(3, 9, 9), "wait: flights-0: the copy starts at offset 2"),
        (|[_, later], _| later.logs.extend(log(0, 0, 0)), "wait: \"flights\" has 2 partitions"),
        (|[earlier, _], _| earlier.logs.clear(), "wait: \"flights\" has 0 partitions"),
        (|[earlier, _], _| earlier.logs[0] = Err("down".into()), "wait: flights-0: down"),
        (|[earlier, _], _| earlier.consuming_group = Some("g".into()), "wait: group \"g\""),
        (|[_, later], _| later.consuming_group = Some("g".into()), "wait: group \"g\""),
        (|_, copy| copy.progress.copied_to = Offset(8), "wait: flights-0: the copy ends at offset 8"),
        (|_, copy| copy.progress.copied_to = Offset(10), "wait: flights-0: the copy ends at offset 10"),
        (|_, copy| copy.progress.is_verified = false, "wait: flights-0: the leader has not compared"),
        (|_, copy| copy.progress.error = Some("denied".into()), "wait: flights-0: denied"),
        (|_, copy| copy.open_transactions = 1, "wait: flights-0: a transaction has ended at the source"),
    ];
    // A mirror that an early release has started does not follow its source's settings.
    let is_tracking =
        |record: &Record| matches!(record, Record::MirrorChanged { change: MirrorChange::Tracked(_), .. });
    let mut cluster = Cluster::with_mirror(1)
        .with_rewritten_log(|record| Some(record).filter(|record| !is_tracking(record)));
    for (fault, expected) in cases {
        let decision = check(&cluster, *fault);
        assert!(decision.starts_with(expected), "{decision}; expected {expected}");
    }
    cluster.set_topic_config("retention.bytes", "4000");

    let oversized: Fault = |_, copy| (copy.size_bytes, copy.bytes_after_first_segment) = (5000, 4000);
    assert!(check(&cluster, oversized).ends_with("quire topic alter flights --config retention.bytes=5000"));
    assert_eq!(
        check(&cluster, |_, copy| (copy.size_bytes, copy.bytes_after_first_segment) = (5000, 3999)),
        "ready at 9"
    );
    cluster.set_topic_config("retention.bytes", "5000");
    assert_eq!(check(&cluster, oversized), "ready at 9");
    cluster.forward(&tracked_start(None, "retention.ms=604800000"));
    for changed in [
        check(&cluster, |[_, later], _| later.settings = settings("retention.ms=-1")),
        check(&cluster, |[_, later], _| later.settings = settings("retention.ms=1000")),
    ] {
        assert!(changed.starts_with("wait: flights: the source has changed retention.ms"), "{changed}");
    }
    cluster.set_topic_config("key.index.enable", "true");
    assert!(
        check(&cluster, |[_, later], _| later.logs.extend(log(0, 0, 0)))
            .starts_with("refuse: \"flights\" has more")
    );
    cluster.report_mirror(0, 1, halt(HaltKind::Diverged));
    assert!(check(&cluster, |_, _| ()).starts_with("refuse: flights-0 has halted"));
}

#[test]
fn the_sources_defaults_are_inherited_values_of_the_mirror() {
    let names = |text: &str| BTreeSet::from_iter(text.split_whitespace().map(str::to_owned));
    let own = |cluster: &Cluster| {
        ["retention.ms", "retention.bytes"].map(|name| cluster.mirrored().has_own_value(name))
    };
    let source = "retention.ms=-1 retention.bytes=7000";
    let mut cluster = Cluster::with_brokers(1, 1);
    cluster.forward(&start(|it| {
        it.topic.config = settings(source);
        it.inherited = names("retention.ms");
    }));
    assert_eq!(own(&cluster), [false, true]);

    let id = cluster.mirrored().id;
    let inherited = names("retention.bytes");
    assert!(cluster.forward(&Request::Mirror(MirrorRequest::FollowSettings {
        id,
        settings: settings(source),
        inherited
    })));
    assert_eq!(own(&cluster), [true, false], "only the values' sources have changed");
    assert_eq!(cluster.mirrored().overrides["retention.ms"], "-1");
}

#[test]
fn a_default_that_is_copied_for_the_first_time_replaces_no_own_value() {
    let [after, before] = quire_protocol::topic_config::TIMESTAMP_LIMITS;
    let mut cluster = Cluster::with_brokers(1, 1);
    cluster.forward(&start(|it| it.topic.config = settings("retention.ms=-1")));
    cluster.set_topic_config(after, "7");

    let id = cluster.mirrored().id;
    let settings = settings(&format!("retention.ms=-1 {after}=5000 {before}=5000"));
    let inherited = BTreeSet::from([after, before].map(str::to_owned));
    cluster.forward(&Request::Mirror(MirrorRequest::FollowSettings { id, settings, inherited }));
    assert_eq!([after, before].map(|name| &*cluster.mirrored().notes.inert[name]), ["7", "5000"]);
}

#[test]
fn outdated_settings_of_the_source_remove_no_origin_of_dead_letters() {
    let mut cluster = Cluster::with_brokers(1, 1);
    cluster.forward(&start(|it| it.topic.config = settings("dead.letter.origins=a")));
    cluster.set_topic_config("dead.letter.origins", "a,b,c");

    let id = cluster.mirrored().id;
    for outdated in ["dead.letter.origins=a,b", ""] {
        let follow =
            MirrorRequest::FollowSettings { id, settings: settings(outdated), inherited: BTreeSet::new() };
        assert!(cluster.forward(&Request::Mirror(follow)));
        assert_eq!(Vec::from_iter(cluster.mirrored().letter_origins()), ["a", "b", "c"]);
    }
}
