//! The leader epochs of which a restarted leader may lack committed records.

use std::ops::Range;

use quire_engine::controller::image::doubtful_epochs::DoubtfulEpochs;

use super::*;

const NO_DOUBT: Range<u32> = 0..0;

impl Cluster {
    fn register_again(&mut self, broker: u32, may_be_copy: bool) {
        let request = Request::RegisterBroker(RegisterBroker { may_be_copy, ..self.registration(broker) });
        self.request(Request::decode(&request.encode()).expect("a request"));
    }

    fn leaders_doubt(&self, id: TopicPartition) -> Range<u32> {
        let epochs = self.partition(id).doubtful.in_sync;
        epochs.start.0..epochs.end.0
    }
}

/// Returns a cluster whose brokers have all crashed, and the last epoch with a leader. Broker 0 has led, and 0 and 2 are eligible.
fn crashed_cluster() -> (Cluster, TopicPartition, u32) {
    let (mut cluster, id) = Cluster::with_three_brokers("2");
    let led = cluster.partition(id).leader_epoch.0;
    for broker in [1, 2, 0] {
        cluster.fence(broker);
    }
    cluster.assert_state_ends(id, " (0,2)");
    (cluster, id, led)
}

#[test]
fn a_killed_follower_that_is_elected_has_no_doubtful_epoch() {
    let (mut cluster, id, _) = crashed_cluster();
    cluster.register_again(0, true);
    cluster.register_again(2, false);
    cluster.unfence(2);
    cluster.assert_state_ends(id, " 2 (0)");
    assert_eq!(cluster.leaders_doubt(id), NO_DOUBT, "broker 0 drops only uncommitted records");
}

#[test]
fn a_killed_leader_must_have_all_records_of_its_own_epoch() {
    let (mut cluster, id, led) = crashed_cluster();
    cluster.start_broker(0);
    assert_eq!(cluster.leaders_doubt(id), led..led + 1);

    // Broker 2 has every committed record, whatever broker 0 has lost.
    cluster.fence(0);
    cluster.start_broker(2);
    cluster.assert_state_ends(id, " 2 (0)");
    assert_eq!(cluster.leaders_doubt(id), NO_DOUBT);
}

#[test]
fn the_doubt_of_a_copy_outlasts_crashes_and_new_leaders_until_all_replicas_are_in_sync() {
    let (mut cluster, id, led) = crashed_cluster();
    cluster.register_again(2, true);
    cluster.register_again(2, false);
    cluster.unfence(2);
    assert_eq!(cluster.leaders_doubt(id), 0..led + 2);

    cluster.start_broker(1);
    cluster.change_in_sync(id, &[1, 2]);
    cluster.fence(2);
    cluster.start_broker(1);
    cluster.assert_state_ends(id, " 1 (2)");
    let doubt = cluster.leaders_doubt(id);
    assert!(doubt.start == 0 && doubt.contains(&led), "{doubt:?}");
    check_replay(&cluster, 0);

    cluster.start_broker(0);
    cluster.start_broker(2);
    cluster.change_in_sync(id, &[0, 1, 2]);
    assert_eq!(cluster.partition(id).doubtful, DoubtfulEpochs::default());
}

#[test]
fn no_doubt_is_stored_while_a_broker_runs_the_previous_release() {
    let (mut cluster, id, _) = crashed_cluster();
    let older = RegisterBroker { level: Level(7), ..cluster.registration(1) };
    cluster.request(Request::RegisterBroker(older));
    cluster.register_again(0, true);
    assert_eq!(cluster.partition(id).doubtful, DoubtfulEpochs::default());
}
