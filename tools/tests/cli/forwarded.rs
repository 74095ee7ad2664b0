//! Commands through one forwarded TCP port, as with `kubectl port-forward` or `ssh -L`. No advertised address is reachable.

use std::net::{SocketAddr, UdpSocket};
use std::path::Path;

use futures_util::future::select_ok;
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_client::{BrokerId, Client, PartitionIndex, Profile, Record};
use quire_test_support::block_until;
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::Runtime;

use crate::support::{Home, path, words};

/// A loopback port that refuses TCP and UDP, and that no other test can take.
struct ClosedPort {
    address: SocketAddr,
    tcp: TcpSocket,
    udp: UdpSocket,
}

impl ClosedPort {
    fn reserve() -> ClosedPort {
        loop {
            let tcp = TcpSocket::new_v4().expect("a socket");
            tcp.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
            let address = tcp.local_addr().expect("it is bound");
            if let Ok(udp) = UdpSocket::bind(address) {
                // The system refuses the datagrams of all other senders.
                udp.connect(address).expect("loopback");
                return ClosedPort { address, tcp, udp };
            }
        }
    }

    /// Forwards TCP connections to `target`. UDP stays closed.
    fn forward_to(self, target: SocketAddr) {
        let ClosedPort { tcp, udp, .. } = self;
        let listener = tcp.listen(16).expect("it is bound");
        tokio::spawn(async move {
            let _reserved = udp;
            while let Ok((mut near, _)) = listener.accept().await {
                tokio::spawn(async move {
                    let mut far = TcpStream::connect(target).await?;
                    near.set_nodelay(true).and(far.set_nodelay(true))?;
                    tokio::io::copy_bidirectional(&mut near, &mut far).await
                });
            }
        });
    }
}

/// Brokers that advertise closed ports.
struct HiddenCluster {
    // Declared first, so that the brokers stop before the home is removed.
    cluster: Cluster,
    advertised: Vec<ClosedPort>,
    runtime: Runtime,
    home: Home,
}

impl HiddenCluster {
    fn start(brokers: u32) -> HiddenCluster {
        let (home, runtime) = (Home::new(), Runtime::new().expect("a runtime"));
        let advertised: Vec<_> = (0..brokers).map(|_| ClosedPort::reserve()).collect();
        let wrapper = |(id, port): (u32, &ClosedPort)| {
            (BrokerId(id), vec!["env".to_owned(), format!("QUIRE_NETWORK_ADVERTISE={}", port.address)])
        };
        let setup = ClusterSetup {
            wrappers: (1..).zip(&advertised).map(wrapper).collect(),
            ..ClusterSetup::new(Path::new(env!("CARGO_BIN_EXE_quire")), home.path(), brokers)
        };
        let cluster = runtime.block_on(Cluster::start(setup)).expect("they start");
        HiddenCluster { cluster, advertised, runtime, home }
    }

    /// Forwards a new port to a broker, and makes a profile with only that address the default.
    fn forward(&self, broker: u32, host: &str) -> Profile {
        let (node, port) = (&self.cluster.nodes()[broker as usize - 1], ClosedPort::reserve());
        let number = port.address.port();
        let profile = node.profile().expect("it has started").at(format!("quire://{host}:{number}"));
        let _in_runtime = self.runtime.enter();
        port.forward_to(node.address());
        let file = self.home.path().join(format!("port-{number}.toml"));
        profile.save(&file).expect("it can be written");
        self.home.stdout(&["profile", "use", path(&file)]);
        profile
    }

    fn run(&self, line: &str) -> String {
        self.home.stdout(&words(line))
    }

    /// Runs the commands that any broker can serve.
    fn administer(&self) {
        self.run("topic create scratch --partitions 3");
        self.run("topic alter scratch --config retention.ms=60000 --yes");
        assert!(self.run("topic list").contains("scratch"));
        self.run("topic delete scratch --yes");
        assert!(self.run("user create ann --may consume:orders").contains("PRIVATE KEY"));
        assert!(self.run("user list").contains("ann") && self.run("acl list").contains("ann"));
        self.run("quota set --user ann --connections 5");
        assert!(self.run("quota list").contains("ann"));
        self.run("user delete ann --yes");
        self.run("cluster token");
    }

    fn assert_names(&self, message: &str, broker: u32) {
        let address = self.advertised[broker as usize - 1].address.to_string();
        assert!(message.contains(&address) && message.contains(&format!("broker {broker}")), "{message}");
    }
}

#[test]
fn standalone_broker_works_whole() {
    let hidden = HiddenCluster::start(1);
    hidden.forward(1, "localhost");
    hidden.administer();

    let profile = hidden.forward(1, "127.0.0.1");
    hidden.run("topic create orders --partitions 1");
    hidden.run("produce orders first");
    hidden.runtime.block_on(async {
        let client = Client::connect_with(profile).await.expect("it connects");
        let mut producer = client.producer().transactional("shop").start().await.expect("it starts");
        let transaction = producer.transaction().await.expect("it begins");
        transaction.send("orders", Record::from_value("second")).await.expect("acknowledged");
        transaction.commit().await.expect("it commits");
        client.close().await;
    });
    assert_eq!(hidden.run("consume orders --group billing --from beginning -n 2"), "first\nsecond\n");
    assert!(hidden.run("group describe billing").contains("orders"));
    assert!(hidden.run("transaction describe shop").contains("shop"));
    hidden.run("topic describe orders");
    hidden.run("cluster status");

    let ping = &hidden.home.json(&words("ping --json"))[0];
    assert!(ping["transport"] == "tcp" && ping["advertised_error"].is_string(), "{ping}");
    let refused = hidden.home.expect_failure(&words("topic list --transport quic"), 3);
    assert!(refused.contains("try --transport auto"), "{refused}");
}

#[test]
#[ignore = "slow; the gate runs it in cli-tests"]
fn cluster_is_administered_and_unreachable_brokers_are_named() {
    let hidden = HiddenCluster::start(3);
    let profile = hidden.forward(1, "127.0.0.1");
    let client = hidden.runtime.block_on(Client::connect_with(profile)).expect("it connects");
    let described = hidden.runtime.block_on(client.admin().describe_cluster()).expect("it responds");
    let forwarded = described.controller.expect("it has one").0 % 3 + 1;
    let near_profile = hidden.forward(forwarded, "127.0.0.1");
    hidden.administer();

    hidden.run("topic create orders --partitions 3 --replicas 3");
    let mut leaders = Vec::new();
    block_until("each broker leads a partition", || {
        let topic = hidden.runtime.block_on(client.admin().describe_topic("orders"));
        leaders = topic.iter().flat_map(|it| &it.partitions).filter_map(|it| it.leader).collect();
        (1..=3).all(|id| leaders.contains(&BrokerId(id)))
    });
    block_until("the status reports the quorum", || {
        hidden.home.stdout_unchecked(&words("cluster status")).contains("the cluster has a quorum, but")
    });
    let other = forwarded % 3 + 1;
    let [near, far] =
        [forwarded, other].map(|id| leaders.iter().position(|it| it.0 == id).expect("it leads"));
    hidden.run(&format!("produce orders --partition {near} value"));
    assert_eq!(hidden.run(&format!("consume orders --partition {near} --no-follow")), "value\n");

    let mut producer = hidden.runtime.block_on(async {
        let client = Client::connect_with(near_profile).await.expect("it connects");
        // Only a producer whose coordinator is the forwarded broker can start.
        let start = |number| Box::pin(client.producer().transactional(format!("shop-{number}")).start());
        select_ok((0..16).map(start)).await.expect("one starts").0
    });
    let open = hidden.runtime.block_on(async {
        let transaction = producer.transaction().await.expect("it begins");
        let (partition, record) = (PartitionIndex(near as u32), Record::from_value("pending"));
        transaction.send_to("orders", partition, record).await.expect("acknowledged");
        transaction
    });
    let (records, notes) =
        hidden.home.output(&words(&format!("consume orders --partition {near} --no-follow")), 0);
    assert!(records == "value\n" && notes.contains("an open transaction holds back"), "{records} {notes}");
    hidden.runtime.block_on(open.abort()).expect("it aborts");

    let waiting =
        [format!("produce orders --partition {far} value"), format!("consume orders --partition {far}")];
    let waiting = waiting.map(|line| hidden.home.spawn(&words(&line)));
    // The forwarded broker coordinates some of these groups, and responds for those.
    let is_reported = |number| {
        let line = hidden.home.spawn(&["group", "describe", &format!("group-{number}")]).error_line();
        line.contains("waiting for the coordinator") && line.contains("the advertised address of broker")
    };
    assert!((0..8).any(is_reported));
    for mut command in waiting {
        let line = command.error_line();
        assert!(!line.starts_with("error"), "it must report the broker before it gives up: {line}");
        hidden.assert_names(&line, other);
    }
}
