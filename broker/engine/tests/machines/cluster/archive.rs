//! The controller's rules for the archive.

use std::time::Duration;

use quire_engine::controller::archive::HeadProposal;
use quire_engine::controller::brokers::recovery::recover_from_survivor;
use quire_engine::controller::image::archive::ArchivePolicy;
use quire_protocol::Offset;
use quire_protocol::archive::{ArchiveHead, DeletedTimes, ObjectRef};
use quire_protocol::frame::Chain;

use super::*;

/// One broker with the topic `t`, in leader epoch 1.
struct Archived {
    cluster: Cluster,
    id: TopicPartition,
}

fn settings(text: &str) -> BTreeMap<String, String> {
    text.split(' ')
        .filter_map(|it| it.split_once('='))
        .map(|(key, value)| (key.into(), value.into()))
        .collect()
}

fn alter(text: &str) -> Request {
    Request::AlterTopic(AlterTopic { name: "t".into(), set_config: settings(text), ..AlterTopic::default() })
}

fn head(generation: u64, start: u64, end: u64) -> ArchiveHead {
    let (manifest, chain) = (Some(ObjectRef { name: "m".into(), hash: [1; 32] }), Some(Chain([2; 32])));
    ArchiveHead {
        generation,
        manifest,
        start: Offset(start),
        end: Offset(end),
        bytes: 99,
        chain,
        leader_epoch: LeaderEpoch(1),
        deleted: DeletedTimes::default(),
    }
}

impl Archived {
    fn before_enabling(text: &str) -> Archived {
        let mut cluster = Cluster::with_brokers(1, 1);
        let config = settings(&format!("remote.storage.enable=true {text}"));
        Archived { id: cluster.create_topic(CreateTopic { config, ..small_topic("t") }), cluster }
    }

    fn with_head(text: &str) -> Archived {
        let mut it = Archived::before_enabling(text);
        assert!(it.send(Request::EnableArchive) && it.commit(1, head(1, 2, 10)));
        it
    }

    /// Sends a request through its wire form, checks the stored forms, and returns whether anything changed.
    fn send(&mut self, request: Request) -> bool {
        assert_eq!(Request::decode(&request.encode()).as_ref(), Ok(&request));
        let before = self.cluster.log.len();
        self.cluster.request(request);
        for record in &self.cluster.log[before..] {
            assert_eq!(Record::decode(&record.encode()).as_ref(), Ok(record));
        }
        assert_eq!(Image::decode_snapshot(&self.image().encode_snapshot()).as_ref(), Ok(self.image()));
        self.cluster.log.len() > before
    }

    #[track_caller]
    fn refuses(&mut self, request: Request, text: &str) {
        let message = self.cluster.try_request(request).expect_err("it is refused").to_string();
        assert!(message.contains(text), "{message}");
    }

    fn proposal(&self, epoch: u32, head: ArchiveHead) -> HeadProposal {
        HeadProposal { partition: self.id, leader_epoch: LeaderEpoch(epoch), head, is_adopted: false }
    }

    fn commit(&mut self, epoch: u32, head: ArchiveHead) -> bool {
        self.send(Request::CommitArchiveHeads(vec![self.proposal(epoch, head)]))
    }

    fn trim(&self, epoch: u32, to: u64) -> Request {
        Request::TrimArchive { partition: self.id, leader_epoch: LeaderEpoch(epoch), to: Offset(to) }
    }

    fn store_catalog(&mut self, index: u64, cut: u64) -> bool {
        self.send(Request::CatalogStored { index, cuts: vec![(self.id, Offset(cut))], cut_time: Some(NOW) })
    }

    fn image(&self) -> &Image {
        self.cluster.image()
    }

    fn head(&self) -> Option<&ArchiveHead> {
        self.image().archive_head(self.id).map(|head| &**head)
    }

    fn policy(&self, name: &str) -> Option<ArchivePolicy> {
        self.image().archive_policy(self.image().topic_named(name)?)
    }
}

#[test]
fn stored_settings_have_no_effect_until_the_archive_is_enabled() {
    let mut it = Archived::before_enabling("local.retention.ms=1h retention.bytes=5000");
    assert_eq!((it.policy("t"), it.image().archived_topics().count()), (None, 0));
    assert!(!it.commit(1, head(1, 0, 10)) && !it.send(it.trim(1, 3)));
    assert!(it.send(Request::EnableArchive) && !it.send(Request::EnableArchive));
    let policy = ArchivePolicy {
        is_copying: true,
        is_whole_on_disk: false,
        interval: Duration::from_secs(600),
        local_retention: Some(Duration::from_secs(3600)),
        local_retention_bytes: Some(5000),
    };
    assert_eq!((it.policy("t"), it.image().archived_topics().count()), (Some(policy), 1));
}

#[test]
fn only_the_leader_commits_and_only_the_next_generation() {
    let mut it = Archived::with_head("");
    let before = it.image().clone();
    for (epoch, stale) in [
        (2, head(2, 2, 20)),
        (1, head(1, 2, 20)),
        (1, head(3, 2, 20)),
        (1, head(2, 1, 20)),
        (1, head(2, 2, 9)),
    ] {
        assert!(!it.commit(epoch, stale.clone()), "{stale:?}");
    }
    assert!(it.commit(1, head(2, 2, 20)));
    assert_eq!(Vec::from_iter(it.image().archive_changes(&before)), [it.id]);
    assert_eq!((it.image().topic_changes(&before).count(), it.image().archive_head_index(it.id)), (0, 2));
}

#[test]
fn a_trim_fences_uploads_and_can_pass_the_end() {
    let mut it = Archived::with_head("");
    it.refuses(it.trim(2, 5), "leader epoch");
    assert!(it.send(it.trim(1, 5)) && !it.send(it.trim(1, 5)) && !it.commit(1, head(2, 5, 20)));
    assert_eq!(it.head(), Some(&head(2, 5, 10)));
    it.send(it.trim(1, 10));
    assert_eq!(it.head(), Some(&ArchiveHead { bytes: 0, ..head(3, 10, 10) }));
    it.send(it.trim(1, 11));
    assert_eq!(it.head(), Some(&ArchiveHead { bytes: 0, chain: None, ..head(4, 11, 11) }));
}

#[test]
fn settings_that_would_lose_records_or_have_no_effect_are_refused() {
    let mut it = Archived::with_head("");
    for (change, text) in [
        ("remote.storage.enable=false", "remote.log.delete.on.disable=true"),
        ("cleanup.policy=compact", "only in the archive"),
        ("key.index.enable=true", "only in the archive"),
        ("local.retention.ms=8d", "more than retention.ms=604800000"),
        ("local.retention.ms=1h remote.log.copy.disable=true", "new records stay on disk"),
    ] {
        it.refuses(alter(change), text);
    }
    let config = settings("remote.storage.enable=true key.index.enable=true local.retention.bytes=1");
    it.refuses(
        Request::CreateTopic(CreateTopic { config, ..small_topic("u") }),
        "every record stays on disk",
    );

    let mut upgraded = Archived::with_head("cleanup.policy=compact local.retention.ms=1h");
    assert!(upgraded.send(alter("segment.ms=1h")));
    assert_eq!(upgraded.policy("t").map(|it| (it.is_whole_on_disk, it.local_retention)), Some((true, None)));
}

#[test]
fn an_archive_that_is_also_on_disk_allows_compaction_and_the_key_index() {
    for change in ["cleanup.policy=compact", "key.index.enable=true"] {
        let mut it = Archived::with_head("");
        let request = AlterTopic {
            name: "t".into(),
            set_config: settings(change),
            is_archive_on_disk: true,
            ..AlterTopic::default()
        };
        assert!(it.send(Request::AlterTopic(request)));
        assert_eq!(it.policy("t").map(|policy| policy.is_whole_on_disk), Some(true));
    }
}

#[test]
fn the_controller_orders_a_local_deletion_and_a_setting_that_needs_every_record_on_disk() {
    for change in ["cleanup.policy=compact", "key.index.enable=true"] {
        // The leaders have made their reports before the deletion.
        let alter = || {
            let request =
                AlterTopic { name: "t".into(), set_config: settings(change), ..AlterTopic::default() };
            Request::AlterTopic(AlterTopic { is_archive_on_disk: true, ..request })
        };
        let announce = |it: &mut Archived, start: u64| {
            it.send(Request::AnnounceLocalStart { partition: it.id, start: Offset(start) });
            it.image().may_leave_disks(it.id, Offset(start))
        };

        let mut it = Archived::with_head("");
        assert!(it.send(alter()));
        assert_eq!([2, 5].map(|start| announce(&mut it, start)), [true, false], "the archive starts at 2");

        let mut it = Archived::with_head("");
        assert_eq!([5, 4, 11].map(|start| announce(&mut it, start)), [true, true, false], "it ends at 10");
        it.send(it.trim(1, 4));
        it.refuses(alter(), "only in the archive");
        it.send(it.trim(1, 5));
        assert!(it.send(alter()), "the records that have left the disks are gone");
    }
}

#[test]
fn objects_await_their_removal_and_those_of_a_deleted_topic_also_the_restore_points() {
    let turn_off = alter("remote.storage.enable=false remote.log.delete.on.disable=true");
    for (request, is_kept) in [(turn_off, true), (Request::DeleteTopic { name: "t".into() }, false)] {
        let mut it = Archived::with_head("cleanup.policy=compact");
        assert!(
            it.store_catalog(1, 7)
                && !it.store_catalog(1, 6)
                && !it.store_catalog(0, 8)
                && !it.store_catalog(2, 8)
        );
        assert_eq!(it.image().stored_cut(it.id), Some(Offset(7)));
        it.send(request);
        assert_eq!((it.head(), it.image().stored_cut(it.id)), (None, None));
        assert_eq!(it.image().keeps_for_restore_points(it.id.topic), !is_kept);
        assert_eq!(Vec::from_iter(it.image().archive_removals()), [it.id.topic]);
        it.refuses(alter("remote.storage.enable=true"), if is_kept { "earlier archive" } else { "no topic" });
        it.send(Request::ArchiveRemoved { topic: it.id.topic });
        assert_eq!(it.image().archive_removals().count(), 0);
        if is_kept {
            it.send(alter("remote.storage.enable=true"));
            assert!(!it.commit(1, head(1, 2, 10)) && it.commit(2, head(1, 2, 10)));
        }
    }
}

#[test]
fn a_recovered_cluster_changes_no_head_before_it_adopts_one() {
    for adopted in [head(1, 2, 10), head(7, 4, 90)] {
        let mut it = Archived::with_head("");
        let recovered = recover_from_survivor(it.image(), BrokerId(0)).expect("it is registered");
        it.cluster.controller = Controller::with_image(recovered.image.into());
        let epoch = it.cluster.partition(it.id).leader_epoch.0;
        assert!(!it.commit(epoch, head(2, 2, 20)));
        it.refuses(it.trim(epoch, 5), "recovered");
        let adopt = Request::CommitArchiveHeads(vec![HeadProposal {
            is_adopted: true,
            ..it.proposal(epoch, adopted.clone())
        }]);
        assert!(it.send(adopt.clone()) && !it.send(adopt));
        assert_eq!((it.head(), it.image().must_adopt(it.id)), (Some(&adopted), false));
    }
}

#[test]
fn defaults_archive_new_topics_except_internal_ones() {
    let mut it = Archived::before_enabling("");
    let defaults = Request::ChangeTopicDefaults {
        set: settings("remote.storage.enable=TRUE local.retention.ms=1s"),
        unset: Vec::new(),
    };
    it.refuses(defaults.clone(), "quire archive enable");
    assert!(it.send(Request::EnableArchive) && it.send(defaults));
    for (name, own, local_retention) in [
        ("plain", "", Some(Some(Duration::from_secs(1)))),
        ("compacted", "cleanup.policy=compact", Some(None)),
        ("local", "remote.storage.enable=false", None),
        ("__quire_audit", "remote.storage.enable=true", None),
    ] {
        it.send(Request::CreateTopic(CreateTopic { config: settings(own), ..small_topic(name) }));
        assert_eq!(it.policy(name).map(|it| it.local_retention), local_retention, "{name}");
    }
}
