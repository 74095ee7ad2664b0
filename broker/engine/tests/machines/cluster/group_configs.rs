//! The settings of groups: validation, typed values, storage and limits.

use std::assert_matches;
use std::time::Duration;

use quire_engine::controller::ChangeGroupConfig;
use quire_engine::controller::mirrors::MirrorRequest;
use quire_engine::group_config::keys::{self, KEYS};
use quire_engine::group_config::{GroupConfig, MemberTiming, OffsetReset, Overrides, ShareConfig};
use quire_protocol::limits;
use quire_protocol::topic_config::values::Values;
use quire_protocol::transaction::IsolationLevel;

use super::*;
use crate::fixtures::settings_map;

const LIMIT: &str = "share.delivery.count.limit";

/// The request passes through the wire encoding.
fn change(group: &str, set: &[(&str, &str)], unset: &[&str]) -> Request {
    change_by("admin", group, set, unset)
}

fn change_by(user: &str, group: &str, set: &[(&str, &str)], unset: &[&str]) -> Request {
    let change = ChangeGroupConfig {
        is_automatic: false,
        group: group.to_owned(),
        set: settings_map(set),
        unset: unset.iter().map(|name| (*name).to_owned()).collect(),
        principal: user.to_owned(),
        host: Some([10, 0, 0, 1].into()),
    };
    Request::decode(&Request::ChangeGroupConfig(change).encode()).expect("a request")
}

#[test]
fn settings_are_typed_and_survive_replay() {
    let mut cluster = Cluster::with_three_brokers("2").0;
    let set = [
        ("consumer.deleted.offset.reset", "none"),
        ("consumer.session.timeout.ms", "6000"),
        ("errors.deadletterqueue.copy.record.enable", "TRUE"),
        (keys::DEAD_LETTER_TOPIC, " dlq.mail "),
        ("share.auto.offset.reset", "by_duration:PT1H"),
        (LIMIT, "+03"),
        ("share.heartbeat.interval.ms", "9000"),
        ("share.isolation.level", "read_committed"),
        ("share.partition.max.record.locks", "150"),
        ("share.record.lock.duration.ms", "1000"),
        ("share.renew.acknowledge.enable", "false"),
        ("share.session.timeout.ms", "10000"),
    ];
    cluster.request(change("mailers", &set, &[]));
    let seconds = Duration::from_secs;
    let expected = GroupConfig {
        fails_at_deleted_offsets: true,
        share: ShareConfig {
            lock_duration: seconds(1),
            delivery_limit: 3,
            locks_max: 150,
            offset_reset: OffsetReset::ByDuration(seconds(3600)),
            isolation: IsolationLevel::ReadCommitted,
            can_renew: false,
            dead_letter_topic: Some("dlq.mail".into()),
            copies_record: true,
        },
        share_timing: MemberTiming { session: seconds(10), heartbeat: seconds(9) },
        consumer_timing: MemberTiming { session: seconds(6), heartbeat: seconds(2) },
    };
    assert_eq!(cluster.image().group_config("mailers"), expected);
    assert_eq!(cluster.image().group_config("mailer"), GroupConfig::default());
    cluster.request(change("other", &[(LIMIT, "2")], &[]));
    (0..cluster.log.len() as u64).for_each(|seed| check_replay(&cluster, seed));
    cluster.request(change("mailers", &[], &set.map(|(name, _)| name)));
    assert_eq!(Vec::from_iter(cluster.image().configured_groups().map(|(group, _)| group)), ["other"]);
}

#[test]
fn described_defaults_are_valid_and_in_effect() {
    assert!(KEYS.is_sorted_by_key(|key| key.name));
    let defaults = KEYS.iter().map(|key| (key.name.to_owned(), key.normalize(key.default).expect(key.name)));
    assert_eq!(GroupConfig::from_overrides(&defaults.collect()), GroupConfig::default());
}

#[test]
fn an_invalid_change_names_its_cause_and_changes_nothing() {
    let mut cluster = Cluster::with_three_brokers("2").0;
    for (name, value, cause) in [
        ("auto.offset.reset", "earliest", "did you mean share.auto.offset.reset?"),
        ("share.auto.offset.reset", "none", "expected earliest, latest"),
        ("share.record.lock.duration.ms", "999", "from 1000 to 3600000"),
        ("share.partition.max.record.locks", "10001", "from 100 to 10000"),
        ("consumer.heartbeat.interval.ms", "45000", "consumer.session.timeout.ms = 45000 must be greater"),
        (keys::DEAD_LETTER_TOPIC, " __consumer_offsets", "does not start with __"),
        (keys::DEAD_LETTER_TOPIC, "dlq/mail", "'/' is not a letter"),
        (keys::RACK_TAGS, "zone, zone", "different tags"),
        (keys::RACK_TAGS, &"z".repeat(256), "at most 255 bytes"),
    ] {
        let refusal = cluster.try_request(change("g", &[(LIMIT, "3"), (name, value)], &[])).expect_err(name);
        assert!(refusal.to_string().contains(cause), "{refusal}");
    }
    cluster.request(change("g", &[], &[LIMIT, "colour"]));
    assert_eq!(cluster.image().configured_groups().count(), 0);
}

#[test]
fn stored_settings_are_bounded() {
    let longest = |values| match values {
        Values::Text => "9".repeat(limits::GROUP_TEXT_BYTES_MAX),
        Values::Flag => false.to_string(),
        Values::Int(_, max) => max.to_string(),
        _ => i64::MAX.to_string(),
    };
    let mut overrides =
        Overrides::from_iter(KEYS.iter().map(|key| (key.name.to_owned(), longest(key.values))));
    let user = "u".repeat(limits::PRINCIPAL_BYTES_MAX);
    let host = ["ffff"; 8].join(":");
    overrides.extend(settings_map(&[
        ("quire.owner", &user),
        ("quire.copy.user", &user),
        ("quire.copy.host", &host),
        ("quire.mirrored", ""),
        (
            "quire.automatic",
            &[keys::COPY_RECORD, keys::DEAD_LETTER_TOPIC, keys::OFFSET_RESET, LIMIT, keys::ISOLATION]
                .join(","),
        ),
    ]));
    let largest = Record::GroupConfigChanged { group: "g".repeat(limits::GROUP_ID_BYTES_MAX), overrides };
    assert!(largest.encode().len() < limits::GROUP_CONFIG_BYTES_MAX);

    let mut image = Image::default();
    for number in 0..limits::GROUP_CONFIGS_MAX {
        let record = Record::GroupConfigChanged {
            group: number.to_string(),
            overrides: settings_map(&[(LIMIT, "2")]),
        };
        image.apply(&record).expect("it conflicts with nothing");
    }
    let mut controller = Controller::with_image(image.into());
    let mut decide = |request| controller.decide(Timestamp::NONE, &mut SplitMix64::new(0), request).map(drop);
    assert_matches!(decide(change("new", &[(LIMIT, "3")], &[])), Err(Refusal::TooMany { .. }));
    decide(change("0", &[(LIMIT, "3")], &[])).expect("the group has its place");
    decide(change("0", &[], &[LIMIT])).expect("a removal");
    decide(change("new", &[(LIMIT, "3")], &[])).expect("there is room again");
}

#[test]
fn one_user_leaves_room_for_the_settings_of_others() {
    let mut image = Image::default();
    for number in 0..limits::GROUP_CONFIGS_MAX * 3 / 4 - 1 {
        let overrides = settings_map(&[(LIMIT, "2"), ("quire.owner", "pipeline")]);
        image
            .apply(&Record::GroupConfigChanged { group: number.to_string(), overrides })
            .expect("no conflict");
    }
    let mut controller = Controller::with_image(image.into());
    let mut decide = |request| controller.decide(Timestamp::NONE, &mut SplitMix64::new(0), request).map(drop);
    decide(change_by("pipeline", "last", &[(LIMIT, "3")], &[])).expect("its last place");
    decide(change_by("pipeline", "last", &[(LIMIT, "4")], &["quire.owner"]))
        .expect("the group has its place");
    let beyond = change_by("pipeline", "beyond", &[(LIMIT, "3")], &[]);
    assert_matches!(decide(beyond.clone()), Err(Refusal::TooMany { max: 7500, .. }));
    decide(change_by("other", "mailers", &[(LIMIT, "3")], &[])).expect("another user has room");
    decide(change_by("pipeline", "last", &[], &[LIMIT])).expect("a removal");
    decide(beyond).expect("there is room again");
}

#[test]
fn copies_need_the_permission_of_the_user_who_last_set_them_up() {
    const COPY: &str = "errors.deadletterqueue.copy.record.enable";
    let mut cluster = Cluster::with_three_brokers("2").0;
    for name in ["dlq.a", "dlq.b", "dlq.c"] {
        cluster.create_topic(small_topic(name));
    }
    for (user, setting, barring) in [
        ("tuner", (keys::DEAD_LETTER_TOPIC, "dlq.a"), None),
        ("tuner", (COPY, "true"), Some("tuner")),
        ("admin", (LIMIT, "3"), Some("tuner")),
        ("admin", (keys::DEAD_LETTER_TOPIC, "dlq.a"), None),
        ("tuner", (LIMIT, "4"), None),
        ("tuner", (keys::DEAD_LETTER_TOPIC, "dlq.b"), Some("tuner")),
        ("tuner", (COPY, "false"), None),
        // Settings that are copied from Kafka name no user.
        ("", (COPY, "true"), None),
        ("tuner", (COPY, "true"), None),
        ("tuner", (keys::DEAD_LETTER_TOPIC, "dlq.c"), Some("tuner")),
    ] {
        cluster.request(change_by(user, "g", &[setting], &[]));
        assert_eq!(cluster.image().user_barring_copies("g", "salaries"), barring, "{user} {setting:?}");
    }
}

#[test]
fn automatic_changes_leave_the_settings_that_users_have_made() {
    let automatic = |request| match request {
        Request::ChangeGroupConfig(change) => {
            Request::ChangeGroupConfig(ChangeGroupConfig { is_automatic: true, ..change })
        }
        other => other,
    };
    let mut cluster = Cluster::with_three_brokers("2").0;
    cluster.request(change("g", &[(LIMIT, "3")], &[]));
    let defaults = [(LIMIT, "9"), (keys::OFFSET_RESET, "earliest"), (keys::ISOLATION, "read_committed")];
    cluster.request(automatic(change("g", &defaults, &[])));
    cluster.request(change("g", &[(keys::OFFSET_RESET, "earliest")], &[]));
    assert_eq!(Vec::from_iter(cluster.image().automatic_settings("g")), [keys::ISOLATION]);

    cluster.request(automatic(change("g", &[], &defaults.map(|(name, _)| name))));
    let expected =
        ShareConfig { delivery_limit: 3, offset_reset: OffsetReset::Earliest, ..ShareConfig::default() };
    assert_eq!(cluster.image().group_config("g").share, expected);
}

#[test]
fn a_standby_guards_the_letters_of_a_group_whose_source_would() {
    let copy = |automatic: &[&str]| {
        let settings = [(keys::DEAD_LETTER_TOPIC, "dlq.g"), (keys::COPY_RECORD, "true")];
        let request = Request::Mirror(MirrorRequest::CopyGroupSettings {
            group: "g".into(),
            settings: settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            principal: String::new(),
            automatic: automatic.iter().map(ToString::to_string).collect(),
        });
        Request::decode(&request.encode()).expect("a request")
    };
    let mut cluster = Cluster::with_three_brokers("2").0;
    cluster.request(Request::CreateTopic(CreateTopic {
        name: "dlq.g".into(),
        partitions: 1,
        ..CreateTopic::default()
    }));

    // A user of the source chooses the same values, and with them the readers.
    for (automatic, is_guarded) in [(&[keys::DEAD_LETTER_TOPIC, keys::COPY_RECORD][..], true), (&[], false)] {
        cluster.request(copy(automatic));
        assert_eq!(cluster.image().has_guarded_letters("g"), is_guarded);
        assert!(cluster.image().has_only_copied_settings("g"));
    }
}

#[test]
fn first_letter_creates_a_topic_that_lists_every_origin() {
    let mut cluster = Cluster::with_three_brokers("2").0;
    cluster.request(change("g", &[(keys::DEAD_LETTER_TOPIC, "dlq.g")], &[]));
    cluster.request(change("repair", &[(keys::DEAD_LETTER_TOPIC, "dlq.repair")], &[]));
    for (group, origin) in [("g", "b"), ("g", "a"), ("g", "b"), ("repair", "dlq.g")] {
        let request = Request::PrepareDeadLetters { group: group.into(), origin: origin.into() };
        cluster.request(Request::decode(&request.encode()).expect("a request"));
    }

    let image = cluster.image();
    let origins = |name| Vec::from_iter(image.topic_named(name).expect("it was created").letter_origins());
    assert_eq!([origins("dlq.g"), origins("dlq.repair")], [vec!["a", "b"], vec!["a", "b", "dlq.g"]]);

    let shortened = AlterTopic {
        name: "dlq.g".into(),
        unset_config: vec!["dead.letter.origins".into()],
        ..AlterTopic::default()
    };
    let mut controller = Controller::with_image(Image::clone(image).into());
    assert!(
        controller.decide(Timestamp::NONE, &mut SplitMix64::new(0), Request::AlterTopic(shortened)).is_err()
    );
}

#[test]
fn a_restore_keeps_the_settings_that_the_new_cluster_has() {
    let mut cluster = Cluster::with_three_brokers("2").0;
    cluster.request(change("a", &[(LIMIT, "3")], &[]));
    let lost = ["a", "b"].map(|group| Record::GroupConfigChanged {
        group: group.to_owned(),
        overrides: settings_map(&[(LIMIT, "7")]),
    });
    cluster.request(Request::Restore(lost.into()));
    assert_eq!(["a", "b"].map(|group| cluster.image().group_config(group).share.delivery_limit), [3, 7]);
}

#[test]
fn durations_are_read_as_java_reads_them() {
    let parse = |text: &str| OffsetReset::parse(&format!("by_duration:{text}"));
    for (text, millis) in [
        ("P2DT3H4M5.6S", 183_845_600),
        ("pt0,25s", 250),
        ("PT1.S", 1000),
        ("-PT-0.5S", 500),
        ("PT1H-1M", 3_540_000),
        ("P0D", 0),
    ] {
        assert_eq!(parse(text), Some(OffsetReset::ByDuration(Duration::from_millis(millis))), "{text}");
    }
    for text in [
        "",
        "P",
        "PT",
        "P1DT",
        "1h",
        "P1M",
        "P1W",
        "PT1M1H",
        "PT1.5H",
        "PT.5S",
        "-PT1S",
        "PT-0.5S",
        "PT1",
        "PT1.0123456789S",
    ] {
        assert_eq!(parse(text), None, "{text}");
    }
    let pieces = ["T", "D", "H", "M", "S", "-", ".", "7", "9223372036854775807", "\u{e9}"];
    // Single characters hardly ever make a duration.
    let pieces = [&pieces[..], &["7D", "T7H", "7M", "7.7S"]].concat();
    let mut random = SplitMix64::new(1);
    let mut valid = 0;
    for length in (0..10).cycle().take(5000) {
        let text = String::from_iter((0..length).map(|_| pieces[random.below(pieces.len() as u64) as usize]));
        assert_eq!(parse(&format!("P{text}")), parse(&format!("+p{}", text.to_lowercase())));
        valid += u32::from(parse(&format!("P{text}")).is_some());
    }
    assert!(valid > 30, "{valid}");
}
