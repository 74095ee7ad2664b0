//! A snapshot of the first release is still read.

use quire_engine::controller::image::Broker;
use quire_engine::controller::image::doubtful_epochs::DoubtfulEpochs;

use super::*;

#[test]
fn a_frozen_snapshot_is_still_read() {
    let image = frozen_image();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/snapshot-v1.hex");
    let hex: String = image.encode_snapshot().iter().map(|byte| format!("{byte:02x}")).collect();
    if std::env::var_os("QUIRE_FREEZE").is_some() && !std::path::Path::new(path).exists() {
        std::fs::write(path, format!("{hex}\n")).expect("it can be written");
    }
    let frozen = std::fs::read_to_string(path).expect("it is there");
    assert_eq!(frozen.trim(), hex, "the snapshot encoding is stable");
    let bytes: Vec<u8> = (0..frozen.trim().len() / 2)
        .map(|at| u8::from_str_radix(&frozen[2 * at..2 * at + 2], 16).expect("hexadecimal"))
        .collect();
    assert_eq!(Image::decode_snapshot(&bytes), Ok(image));
    for end in 0..bytes.len() {
        // A truncated snapshot is rejected or gives a smaller image, and never panics.
        let _ = Image::decode_snapshot(&bytes[..end]);
    }
}

/// Returns an image with one of every kind of state.
fn frozen_image() -> Image {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    cluster.fence(0);
    cluster.fence(1);
    cluster.start_broker(3);
    cluster.drain(3);
    cluster.reassign_on_older_controller(id, &[3, 2]);
    let missing = BTreeSet::new();
    cluster.request(Request::HoldTopic { id: id.topic, broker: BrokerId(2), partitions: 1, missing });
    cluster.create_topic(small_topic("gone"));
    cluster.request(Request::DeleteTopic { name: "gone".into() });
    cluster.start_broker(9);
    cluster.request(Request::RemoveBroker { broker: BrokerId(9) });
    let epoch = cluster.broker_epoch(2);
    cluster.request(Request::AllocateProducerIds { broker: BrokerId(2), epoch });
    let acl = Acl { principal: "billing".into(), operation: Role::Consume, prefix: "bill.".into() };
    cluster.request(Request::AddAcl(acl));
    for hash in [[1; 32], [2; 32]] {
        cluster.request(Request::IssueToken { hash, expires_at: Timestamp(NOW.0 + 5), issuer: None });
    }
    cluster.request(Request::RedeemToken { hash: [2; 32], redeemer: [3; 32] });
    cluster.request(Request::SetAuthority { sealed: [7; 3].as_slice().into() });
    cluster.request(Request::RevokeCertificate { serial: [8; 4].as_slice().into() });

    // The release that wrote the file stored no feature levels, no origins, no doubtful epochs and no key layouts.
    let cluster = cluster.with_rewritten_log(|mut record| match record {
        Record::LevelRaised { .. } | Record::TopicKeysChanged { .. } => None,
        Record::BrokerRegistered(broker) => {
            Some(Record::BrokerRegistered(Broker { level: Level(0), ..broker }))
        }
        Record::TopicCreated { ref mut origin, .. } => {
            *origin = None;
            Some(record)
        }
        Record::PartitionsChanged { ref mut partitions, .. } => {
            partitions.iter_mut().for_each(|partition| partition.doubtful = DoubtfulEpochs::default());
            Some(record)
        }
        other => Some(other),
    });
    Image::clone(cluster.image())
}
