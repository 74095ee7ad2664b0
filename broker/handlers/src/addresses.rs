//! Finds advertised addresses that keep clients from a broker's partitions. Only a client can see whether it reaches an address.

use std::collections::{BTreeMap, BTreeSet};

use quire_engine::controller::Image;
use quire_engine::controller::image::Broker;
use quire_node::findings::Finding;
use quire_node::health_checks::Check;
use quire_protocol::{BrokerId, CollectBTree, sentence};

/// Checks the brokers that are not fenced. A replacement may have taken the address of a fenced one.
pub(super) fn findings(image: &Image) -> [Option<Finding>; 2] {
    let brokers = Vec::from_iter(image.brokers().filter(|broker| broker.is_active()));
    [find_missing_listeners(&brokers), find_duplicates(&brokers)]
}

/// Kafka's clients reach other brokers only through a listener with the name of the one they connected to.
fn find_missing_listeners(brokers: &[&Broker]) -> Option<Finding> {
    let all = brokers.iter().flat_map(|broker| &broker.kafka).map(|address| &address.listener).collect_set();
    let lacking = brokers.iter().flat_map(|broker| {
        let missing = all.iter().filter(|name| broker.kafka.iter().all(|own| own.listener != ***name));
        missing.map(|name| format!("broker {} lacks {name:?}", broker.id))
    });
    let lacking = Vec::from_iter(lacking);
    (!lacking.is_empty()).then(|| Finding {
        summary: "Kafka's clients cannot reach every broker".to_owned(),
        detail: sentence!("{}; give all the same listeners with --kafka or kafka.listen", lacking.join(", ")),
        check: Check::KafkaListenerMissing,
    })
}

fn find_duplicates(brokers: &[&Broker]) -> Option<Finding> {
    let mut owners = BTreeMap::<_, BTreeSet<BrokerId>>::new();
    for broker in brokers {
        let kafka = broker.kafka.iter().map(|address| ("kafka.advertise", &address.host, address.port));
        for (setting, host, port) in kafka.chain([("network.advertise", &broker.host, broker.port)]) {
            owners.entry((setting, host.to_ascii_lowercase(), port)).or_default().insert(broker.id);
        }
    }

    let shared = owners.iter().filter(|(_, ids)| ids.len() > 1).map(|((setting, host, port), ids)| {
        let ids = Vec::from_iter(ids.iter().map(BrokerId::to_string)).join(" and ");
        format!("brokers {ids} have {host}:{port} as {setting}")
    });
    let shared = Vec::from_iter(shared);
    (!shared.is_empty()).then(|| Finding {
        summary: "brokers advertise the same address".to_owned(),
        detail: sentence!(
            "{}, so clients reach the partitions of only one; give each broker its own address, and restart it",
            shared.join(", ")
        ),
        check: Check::DuplicateAddress,
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quire_engine::controller::RegisterBroker;
    use quire_engine::controller::image::KafkaAddress;
    use quire_host::metadata_log::Metadata;
    use quire_shard::testing::{SharedMetadata, test_broker};

    use super::*;

    /// Takes each broker's native port, and that of its Kafka listener.
    fn details(ports: [(u16, Option<u16>); 2]) -> Vec<String> {
        let metadata = SharedMetadata::new();
        for (id, (port, kafka)) in (1..).zip(ports) {
            let kafka = kafka.map(|port| KafkaAddress { listener: "lan".into(), host: "h".into(), port });
            let kafka = Vec::from_iter(kafka);
            metadata.register(RegisterBroker { host: "h".into(), port, kafka, ..test_broker(id, 1) });
        }
        let image = metadata.image();
        let brokers = Vec::from_iter(image.brokers());
        let found = [find_missing_listeners(&brokers), find_duplicates(&brokers)];
        found.into_iter().flatten().map(|finding| finding.detail.into()).collect()
    }

    #[test]
    fn missing_and_copied_addresses_are_reported() {
        assert!(
            details([(1, None), (2, None)]).is_empty() && details([(1, Some(3)), (2, Some(4))]).is_empty()
        );
        for (ports, expected) in [
            ([(1, Some(3)), (2, None)], "broker 2 lacks \"lan\"; "),
            ([(1, Some(3)), (2, Some(3))], "brokers 1 and 2 have h:3 as kafka.advertise, "),
            ([(1, None), (1, None)], "brokers 1 and 2 have h:1 as network.advertise, "),
        ] {
            let found = details(ports);
            assert_matches!(&found[..], [only] if only.starts_with(expected));
        }
    }
}
