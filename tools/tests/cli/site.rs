//! A broker that is the source or the mirror of another.

use quire_client::{Client, Profile};
use quire_test_support::{Retry, block_until};
use serde_json::Value;

use crate::support::{ChildProcess, Home, error_text, numbered, path, text, words};

/// A broker whose Kafka clients have the permissions of `anonymous`.
pub struct Site {
    pub broker: Option<ChildProcess>,
    pub home: Home,
    pub kafka: String,
}

impl Site {
    /// Starts a broker that has `source` under the name `old`.
    pub fn start(source: Option<&Site>) -> Site {
        let mut site = Site { broker: None, home: Home::new(), kafka: String::new() };
        site.configure(source.map(|source| source.kafka.as_str()));
        site.resume();
        site
    }

    /// Starts a source with the topic `t`, and a broker to mirror it to.
    pub fn pair() -> (Site, Site) {
        let source = Site::start(None);
        source.admit_mirrors();
        source.run("topic create t --partitions 1");
        let mirror = Site::start(Some(&source));
        (source, mirror)
    }

    pub fn configure(&self, source: Option<&str>) {
        let section =
            source.map(|address| format!("[mirror.sources.old]\nbootstrap = [\"{address}\"]\ntls = false\n"));
        self.home.file("quire.toml", section.unwrap_or_default());
    }

    pub fn resume(&mut self) {
        let (config, data) = (self.home.path().join("quire.toml"), self.home.path().join("broker"));
        let mut args = words("broker --listen 127.0.0.1:0 --kafka 127.0.0.1:0 --no-admin");
        args.extend(["--config", path(&config), "--data", path(&data)]);
        let mut broker = self.home.spawn(&args);
        let mut log = std::iter::repeat_with(|| broker.error_line()).take_while(|line| !line.is_empty());
        let kafka = log.find_map(|line| {
            Some(line.strip_prefix("Kafka's clients are served on ")?.split_once(';')?.0.to_owned())
        });
        self.kafka = kafka.expect("the broker starts");
        self.broker = Some(broker);
    }

    /// Grants the permissions that the help of `check` names.
    pub fn admit_mirrors(&self) {
        self.run("acl add anonymous consume");
        self.run("acl add anonymous describe --all-groups");
    }

    pub fn command(&self, line: &str) -> assert_cmd::Command {
        let mut command = self.home.quire(&words(line));
        command.current_dir(self.home.path()).env("QUIRE_PROFILE", "broker/client-profile.toml");
        command
    }

    pub async fn connect(&self) -> Client {
        let profile =
            Profile::load_file(&self.home.path().join("broker/client-profile.toml")).expect("it exists");
        Client::connect_with(profile).await.expect("it connects")
    }

    /// Returns stdout, then stderr.
    #[track_caller]
    pub fn output(&self, line: &str, code: i32) -> (String, String) {
        let ran = self.command(line).assert().code(code);
        (text(&ran.get_output().stdout), error_text(ran.get_output()))
    }

    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        self.output(line, 0).0
    }

    #[track_caller]
    pub fn json(&self, line: &str, code: i32) -> Vec<Value> {
        self.output(&format!("{line} --json"), code)
            .0
            .lines()
            .map(|line| serde_json::from_str(line).expect(line))
            .collect()
    }

    pub fn produce(&self, topic: &str, numbers: std::ops::Range<u32>) {
        self.command(&format!("produce {topic}")).write_stdin(numbered(numbers)).assert().success();
    }

    #[track_caller]
    pub fn compare(&self, topic: &str, code: i32) -> Value {
        self.json(&format!("mirror compare {topic} -c quire.toml"), code).remove(0)
    }

    /// Waits until a field below `partitions` in the topic's status has this value.
    pub fn await_status(&self, topic: &str, pointer: &str, expected: impl Into<Value>) {
        let expected = expected.into();
        let attempt = || -> anyhow::Result<()> {
            let status: Value = serde_json::from_slice(
                &self.command(&format!("mirror status {topic} --json")).output()?.stdout,
            )?;
            anyhow::ensure!(status["partitions"].pointer(pointer) == Some(&expected), "{status}");
            Ok(())
        };
        block_until(&format!("{pointer} is {expected}"), || Retry(attempt()));
    }

    /// Waits until a command's output has this text.
    pub fn await_output(&self, line: &str, part: &str) {
        let has_part = || self.command(line).output().is_ok_and(|ran| text(&ran.stdout).contains(part));
        block_until(&format!("{line} prints {part}"), has_part);
    }

    /// Returns one line for each finding of `check`.
    #[track_caller]
    pub fn check(&self, arguments: &str, code: i32) -> String {
        let report = self.json(&format!("mirror check {arguments} -c quire.toml"), code).remove(0);
        let findings = report["findings"].as_array().expect("a list").iter();
        findings
            .map(|it| format!("{}: {} {}\n", it["level"], it["message"], it["names"]).replace('"', ""))
            .collect()
    }
}

#[track_caller]
pub fn assert_contains(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "no {part:?} in {text}");
    }
}
