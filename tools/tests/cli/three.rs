//! A cluster of three broker processes in a temporary home, with a profile for each broker.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use quire::drill::cluster::{Cluster, ClusterError, ClusterSetup, Node};
use quire::drill::relay::Conditions;
use quire_client::BrokerId;
use quire_test_support::{Retry, block_until};
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::findings::has_finding;
use crate::support::{Home, path};

/// Brokers 1 to 3 in the racks `rack-1` to `rack-3`. The profile `broker-N` asks that broker first.
pub struct ThreeBrokers {
    // Declared first, so that the brokers stop before the home is removed.
    cluster: Cluster,
    runtime: Runtime,
    pub home: Home,
}

impl ThreeBrokers {
    pub fn start() -> ThreeBrokers {
        ThreeBrokers::start_with(&[])
    }

    /// Starts with these `NAME=value` environment variables.
    pub fn start_with(environment: &[&str]) -> ThreeBrokers {
        ThreeBrokers::start_cluster(environment, None)
    }

    /// Starts with relays between the brokers, for [`ThreeBrokers::cut_off`].
    pub fn start_with_relays() -> ThreeBrokers {
        ThreeBrokers::start_with_relays_and(&[])
    }

    pub fn start_with_relays_and(environment: &[&str]) -> ThreeBrokers {
        ThreeBrokers::start_cluster(environment, Some(1))
    }

    fn start_cluster(environment: &[&str], peer_relays: Option<u64>) -> ThreeBrokers {
        let home = Home::new();
        let wrapper = |broker: u32| {
            let rack = format!("QUIRE_BROKER_RACK=rack-{broker}");
            let env = ["env", "-u", "RUST_LOG", "-u", "NOTIFY_SOCKET", &rack];
            (BrokerId(broker), env.iter().chain(environment).map(|word| word.to_string()).collect())
        };
        let setup = ClusterSetup {
            wrappers: (1..=3).map(wrapper).collect(),
            peer_relays,
            ..ClusterSetup::new(Path::new(env!("CARGO_BIN_EXE_quire")), home.path(), 3)
        };
        // Relays run while the test waits for a command.
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .expect("a runtime");
        let cluster = runtime.block_on(Cluster::start(setup)).expect("they start");
        let three = ThreeBrokers { cluster, runtime, home };
        three.home.stdout(&["cluster", "profile", "--data", path(&three.data(1))]);
        for broker in 1..=3 {
            let (name, data) = (format!("broker-{broker}"), three.data(broker));
            three.home.stdout(&["--profile", &name, "cluster", "profile", "--data", path(&data)]);
        }
        // A broker is ready before it votes. Until all three vote, the loss of one broker can end the quorum.
        three.wait_for_status(1, "all brokers vote", |status| {
            status["voters"].as_array().map(Vec::len) == Some(3)
        });
        three
    }

    pub fn data(&self, broker: u32) -> PathBuf {
        self.cluster.nodes()[broker as usize - 1].data()
    }

    pub fn log(&self, broker: u32) -> String {
        std::fs::read_to_string(self.cluster.nodes()[broker as usize - 1].log()).expect("it exists")
    }

    pub fn address(&self, broker: u32) -> SocketAddr {
        self.cluster.nodes()[broker as usize - 1].address()
    }

    pub fn admin(&self, broker: u32) -> SocketAddr {
        self.cluster.nodes()[broker as usize - 1].admin()
    }

    /// Cuts a broker off from the other brokers, but not from clients.
    pub fn cut_off(&self, broker: u32) {
        for other in (1..=3).filter(|other| *other != broker) {
            self.set_link(broker, other, Conditions::CUT);
        }
    }

    /// Sets the link between two brokers, in both directions.
    pub fn set_link(&self, one: u32, other: u32, conditions: Conditions) {
        self.cluster.set_link(BrokerId(one), BrokerId(other), conditions);
        self.cluster.set_link(BrokerId(other), BrokerId(one), conditions);
    }

    /// Closes or opens a broker's peer port, as a firewall does. The broker's own connections keep working.
    pub fn set_peer_port_closed(&self, broker: u32, is_closed: bool) {
        self.cluster.set_peer_port_closed(BrokerId(broker), is_closed);
    }

    /// Stops a broker with SIGTERM, and waits until it has exited.
    pub fn terminate(&mut self, broker: u32) {
        let node = self.cluster.node(BrokerId(broker)).expect("it is one of them");
        self.runtime.block_on(node.terminate()).expect("it stops");
    }

    /// Replaces the `NAME=value` environment variables of the broker's next starts.
    pub fn set_environment(&mut self, broker: u32, environment: &[&str]) {
        let env = ["env", "-u", "RUST_LOG", "-u", "NOTIFY_SOCKET"];
        self.node(broker).set_wrapper(env.iter().chain(environment).map(|word| word.to_string()).collect());
    }

    pub fn pause(&mut self, broker: u32) {
        self.node(broker).pause().expect("it runs");
    }

    pub fn kill(&mut self, broker: u32) {
        self.node(broker).kill().expect("it runs");
    }

    /// Restarts a broker without waiting for it.
    pub fn restart(&mut self, broker: u32) {
        self.node(broker).start().expect("it starts");
    }

    /// Waits until a restarted broker responds to clients.
    pub fn wait_responsive(&self, broker: u32) {
        let status = ["--profile", &format!("broker-{broker}"), "cluster", "status", "--json"];
        block_until(&format!("broker {broker} responds"), || !self.home.stdout_unchecked(&status).is_empty());
    }

    /// Restarts these brokers together and expects each to fail. Returns their log tails.
    pub fn restart_expecting_failure<const N: usize>(&mut self, brokers: [u32; N]) -> [String; N] {
        for broker in brokers {
            std::fs::remove_file(self.node(broker).log()).expect("it has run before");
            self.restart(broker);
        }
        brokers.map(|broker| {
            let node = self.node(broker);
            block_until("the broker fails", || match node.check_running() {
                Ok(()) => Retry(Err(anyhow!(node.log_tail()))),
                Err(ClusterError::Ended { status, log, .. }) if !status.success() => Retry(Ok(log)),
                Err(other) => panic!("{other}"),
            })
        })
    }

    /// Adds a broker, which joins through `through`.
    pub fn add_broker(&mut self, through: u32) {
        self.runtime.block_on(self.cluster.add_broker(BrokerId(through))).expect("it joins");
    }

    /// Returns the cluster status, requested from this broker.
    pub fn status(&self, broker: u32) -> Value {
        self.home.status(&["--profile", &format!("broker-{broker}")])
    }

    /// Polls the cluster status from this broker until it matches.
    pub fn wait_for_status(&self, broker: u32, what: &str, condition: impl Fn(&Value) -> bool) -> Value {
        block_until(what, || {
            let status = self.status(broker);
            Retry(if condition(&status) { Ok(status) } else { Err(anyhow!(status)) })
        })
    }

    /// Waits for an event of this check, and dismisses all events until the status passes.
    pub fn dismiss_event(&self, check: &str) {
        self.wait_for_status(1, "the event is reported", |status| has_finding(status, check));
        block_until("all is well without the events", || {
            self.home.stdout_unchecked(&["cluster", "dismiss", "--all"]);
            let status = self.status(1);
            Retry(if status["is_well"] == true { Ok(()) } else { Err(anyhow!(status)) })
        });
    }

    fn node(&mut self, broker: u32) -> &mut Node {
        self.cluster.node(BrokerId(broker)).expect("it is one of them")
    }
}
