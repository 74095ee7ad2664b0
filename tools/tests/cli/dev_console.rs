//! The console of `quire dev`: its link, and the brokers that it stops and starts.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::Path;

use quire_client::{Client, ClientConfig, Profile};
use quire_test_support::block_until;

use crate::support::{Dev, Home, words};

/// A signed-in HTTP client.
pub struct Browser {
    host: String,
    cookie: String,
}

impl Browser {
    pub fn sign_in(dev: &Dev) -> Browser {
        let link = dev.ready["console"].as_str().expect("a link");
        let (host, query) = link.trim_start_matches("http://").split_once('/').expect("a path");
        let mut browser = Browser { host: host.to_owned(), cookie: String::new() };
        let response = read_all(browser.send("GET", &format!("/{query}"), ""));
        let cookie = response.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
        browser.cookie = cookie.expect("the link signs in").to_owned();
        browser
    }

    pub fn send(&self, method: &str, path: &str, form: &str) -> TcpStream {
        let (Browser { host, cookie }, length) = (self, form.len());
        let mut stream = TcpStream::connect(host).expect("the console listens");
        let headers =
            format!("host: {host}\r\norigin: http://{host}\r\ncookie: {cookie}\r\nconnection: close");
        let request =
            format!("{method} {path} HTTP/1.1\r\n{headers}\r\ncontent-length: {length}\r\n\r\n{form}");
        stream.write_all(request.as_bytes()).expect("the console reads");
        stream
    }

    /// Confirms a change without its preview.
    pub fn confirm(&self, change: &str, form: &str) -> TcpStream {
        self.send(
            "POST",
            &format!("/changes/{change}/confirm"),
            &format!("form={}", form.replace('&', "%26")),
        )
    }

    /// Confirms `stop` or `start` without its preview.
    fn change(&self, verb: &str, broker: u32) -> TcpStream {
        self.confirm(&format!("{verb}-broker"), &format!("broker={broker}"))
    }
}

pub fn read_all(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

#[track_caller]
pub fn assert_responds(stream: TcpStream, expected: &str) {
    let response = read_all(stream);
    assert!(response.contains(expected), "{response}");
}

#[test]
fn the_only_broker_keeps_running_and_the_console_is_not_counted_as_a_client() {
    let dev = Dev::start();
    let browser = Browser::sign_in(&dev);
    assert_responds(browser.change("stop", 1), "broker 1 is the only broker");
    let mut events = browser.send("GET", "/cluster/events", "");
    events.read_exact(&mut [0]).expect("the stream has begun");
    let (_, last) = dev.stop();
    assert!(last.contains("stopping: 0 clients told, 0 partitions synced, clean"), "{last}");
}

/// A busy broker can still have the console's connection when it stops.
#[test]
fn an_open_connection_of_the_console_is_not_counted_as_a_client() {
    let dev = Dev::start();
    let path = dev.ready["profile"].as_str().expect("a path");
    let profile = Profile::load_file(Path::new(path)).expect("it exists");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let _clients = [quire_node::shutdown::BUILT_IN_CONSOLE_NAME, "billing"].map(|name| {
        let mut config = ClientConfig::default();
        name.clone_into(&mut config.client_name);
        runtime.block_on(Client::connect_configured(profile.clone(), config)).expect("it connects")
    });
    let (_, last) = dev.stop();
    assert!(last.contains("stopping: 1 client told"), "{last}");
}

#[test]
fn a_refusal_advises_no_profile() {
    let mut dev = Dev::start();
    let profile = dev.home.path().join("ann.toml").display().to_string();
    dev.home.stdout(&["user", "create", "ann", "-o", &profile]);
    let mut console =
        dev.home.spawn(&["console", "--json", "--listen", "127.0.0.1:0", "--profile", &profile]);
    let ready: serde_json::Value = serde_json::from_str(&console.line()).expect("JSON");
    dev.ready["console"] = ready["link"].clone();
    assert_responds(
        Browser::sign_in(&dev).confirm("create-topic", "name=t"),
        "ask an administrator for this",
    );
}

#[test]
fn a_new_topic_is_offered_only_to_users_who_may_create_some_topic() {
    let mut dev = Dev::start();
    let profile = dev.home.path().join("ann.toml").display().to_string();
    dev.home.stdout(&["user", "create", "ann", "-o", &profile]);
    let mut console =
        dev.home.spawn(&["console", "--json", "--listen", "127.0.0.1:0", "--profile", &profile]);
    let ready: serde_json::Value = serde_json::from_str(&console.line()).expect("JSON");
    dev.ready["console"] = ready["link"].clone();
    let browser = Browser::sign_in(&dev);

    for (change, is_offered) in [
        ("add ann consume --prefix shop", false),
        ("add ann manage --prefix shop", true),
        ("add ann create --topic shop --deny", true),
        ("add ann create --prefix sh --deny", false),
        ("add ann create --topic orders", true),
    ] {
        dev.home.stdout(&words(&format!("acl {change}")));
        let page = |path| read_all(browser.send("GET", path, ""));
        assert_eq!(page("/topics").contains("New topic"), is_offered, "{change}");
        assert_eq!(page("/new-topic").contains("no permission to create topics"), !is_offered, "{change}");
    }
}

#[test]
fn the_link_is_the_last_line_and_a_named_address_must_be_free() {
    let (home, start) = (Home::new(), "dev --ephemeral --listen 127.0.0.1:0 --admin 127.0.0.1:0 --no-kafka");
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let line = format!("{start} --console {}", taken.local_addr().expect("it is bound"));
    let refusal = home.expect_failure(&words(&line), 1);
    assert!(refusal.contains("the console cannot listen") && refusal.contains("--no-console"), "{refusal}");

    let without = home.spawn(&words(&format!("{start} --no-console --json"))).line();
    assert!(without.ends_with(r#""console":null}"#), "{without}");

    let mut dev = home.spawn(&words(&format!("{start} --console 127.0.0.1:0")));
    let mut lines = std::iter::repeat_with(|| dev.error_line()).take_while(|line| !line.is_empty());
    lines.find(|line| line.starts_with("next: ")).expect("it is ready");
    assert!(lines.next().is_some_and(|line| line.starts_with("console http://127.0.0.1:")));
}

#[test]
fn a_stopped_broker_returns_on_its_addresses_and_ctrl_c_is_clean_during_a_stop() {
    let dev = Dev::start_in(Home::new(), &["--ephemeral", "--brokers", "3"]);
    dev.home.stdout(&words("topic create orders --partitions 3 --replicas 3"));
    let browser = Browser::sign_in(&dev);
    let address =
        |name: &str| dev.ready[name].as_str().and_then(|it| it.rsplit('/').next()).expect("an address");

    assert_responds(browser.change("stop", 1), "Broker 1 has stopped.");
    assert_responds(browser.change("stop", 2), "start broker 1 first");
    assert_responds(browser.change("start", 2), "is running already");
    assert_responds(browser.change("start", 7), "broker 7 does not run in this");
    dev.home.run_with_stdin(&["produce", "orders"], "a\nb\n");

    // The system picked the broker's ports, so it can have lent one to another test meanwhile.
    block_until("the broker's ports are free", || {
        let response = read_all(browser.change("start", 1));
        let has_started = response.contains("Broker 1 has started.");
        assert!(has_started || response.contains("address already in use"), "{response}");
        has_started
    });
    block_until("all is well", || dev.home.status(&[])["is_well"] == true);
    assert!(UdpSocket::bind(address("address")).is_err(), "the broker has its port again");
    assert!(TcpStream::connect(address("admin")).is_ok() && TcpStream::connect(address("kafka")).is_ok());

    let _stopping = browser.change("stop", 3);
    block_until("broker 3 stops", || dev.home.status(&[])["brokers"][2]["state"] != "serving");
    let data = std::path::PathBuf::from(dev.ready["data"].as_str().expect("a path"));
    let (_home, last) = dev.stop();
    assert!(last.contains("console: broker 3 stopping: ") && !last.contains("NOT clean"), "{last}");
    assert!(!data.exists());
}

#[test]
fn ctrl_c_during_the_test_under_load_leaves_no_topic() {
    let has_topic = |dev: &Dev| dev.home.stdout(&words("topic list")).contains("stop-under-load-");
    let dev = Dev::start_in(Home::new(), &["--brokers", "3"]);
    assert_responds(Browser::sign_in(&dev).confirm("stop-broker-under-load", "broker=3"), "/jobs/1");
    block_until("the test has its topic", || has_topic(&dev));
    assert!(!has_topic(&Dev::start_in(dev.stop().0, &[])));
}
