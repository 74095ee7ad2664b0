//! Tests the rules and the dashboard in `config/monitoring` with a real Prometheus.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use quire_test_support::{eventually, http_get, reserve_address};
use quire_tests::repository::repo_root;
use serde_json::{Value, json};

use crate::operator::{Operator, ensure_contains};

fn shipped_file(name: &str) -> PathBuf {
    repo_root().join("config/monitoring").join(name)
}

fn require_prometheus() -> Result<()> {
    for program in ["prometheus", "promtool"] {
        let found = Command::new(program).arg("--version").output();
        found.with_context(|| format!("this test needs {program} on the PATH"))?;
    }
    Ok(())
}

fn ensure_success(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8([output.stdout, output.stderr].concat())?);
    Ok(())
}

#[test]
fn every_alert_has_instructions_and_a_test() -> Result<()> {
    let read = |name| fs::read_to_string(shipped_file(name));
    let rules = read("rules.yml")?;
    for alert in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        ensure_contains(rules.clone(), &format!("docs/monitoring.md#{}\n", alert.to_lowercase()))?;
        ensure_contains(
            fs::read_to_string(repo_root().join("docs/monitoring.md"))?,
            &format!("\n### {alert}\n"),
        )?;
        ensure_contains(read("rules.test.yml")?, &format!("- alertname: {alert}\n"))?;
    }
    Ok(())
}

#[test]
#[ignore = "needs Prometheus"]
fn alert_rules_pass_promtool_tests() -> Result<()> {
    require_prometheus()?;
    ensure_success(Command::new("promtool").args(["test", "rules"]).arg(shipped_file("rules.test.yml")))
}

/// Scrapes of a real cluster as a `promtool` test. Each lasts 30 minutes, because alerts wait up to 15.
#[derive(Default)]
struct RecordedScrapes {
    /// The values of each series, by stage.
    series: BTreeMap<String, BTreeMap<usize, String>>,
    stages: Vec<Value>,
}

impl RecordedScrapes {
    /// Scrapes the running brokers. Exactly these alerts must fire.
    async fn scrape_expecting(&mut self, operator: &Operator, alerts: &[&str]) -> Result<()> {
        let stage = self.stages.len();
        for node in operator.cluster.nodes().iter().filter(|node| node.pid().is_some()) {
            let page = http_get(node.admin(), "/metrics", 200).await?;
            for (series, value) in
                page.lines().filter(|it| !it.starts_with('#')).filter_map(|it| it.rsplit_once(' '))
            {
                let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
                let series = format!(r#"{name}{{job="quire",instance="{}",{labels}"#, node.id());
                self.series.entry(series).or_default().insert(stage, value.to_owned());
            }
        }
        let firing = alerts
            .iter()
            .map(|alert| json!({"labels": format!(r#"{{alertname="Quire{alert}"}}"#), "value": 1}));
        // Two alerts depend on the machine that runs the test.
        let query = r#"group by (alertname) (ALERTS{alertstate="firing",alertname!~"Quire(DiskFilling|RoundTripsTooSlow)"})"#;
        let time = format!("{}m", stage * 30 + 29);
        self.stages.push(json!({"expr": query, "eval_time": time, "exp_samples": Vec::from_iter(firing)}));
        Ok(())
    }

    fn test_rules(&self, file: PathBuf) -> Result<()> {
        let input = self.series.iter().map(|(series, values)| {
            let held =
                |stage| values.get(&stage).map_or("stale _x29".to_owned(), |value| format!("{value}+0x29"));
            json!({"series": series, "values": Vec::from_iter((0..self.stages.len()).map(held)).join(" ")})
        });
        let test =
            json!({"interval": "1m", "input_series": Vec::from_iter(input), "promql_expr_test": self.stages});
        fs::write(&file, json!({"rule_files": [shipped_file("rules.yml")], "tests": [test]}).to_string())?;
        ensure_success(Command::new("promtool").args(["test", "rules"]).arg(file))
    }
}

struct Prometheus {
    address: SocketAddr,
    _process: tokio::process::Child,
}

impl Prometheus {
    fn start(operator: &Operator) -> Result<Prometheus> {
        let targets: Vec<_> = operator.cluster.nodes().iter().map(|node| node.admin()).collect();
        let config = json!({
            "global": {"scrape_interval": "2s", "evaluation_interval": "1s"},
            "rule_files": [shipped_file("rules.yml")],
            "scrape_configs": [{"job_name": "quire", "static_configs": [{"targets": targets}]}],
        });
        fs::write(operator.folder.path().join("prometheus.yml"), config.to_string())?;
        let address = reserve_address()?;
        let process = tokio::process::Command::new("prometheus")
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=series"])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(operator.folder.path())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        Ok(Prometheus { address, _process: process })
    }

    async fn wait_for_result(&self, query: &str) -> Result<()> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let path = format!("/api/v1/query?query={encoded}");
        let found =
            eventually(async || ensure_contains(http_get(self.address, &path, 200).await?, r#""result":[{"#))
                .await;
        found.map(drop).with_context(|| query.to_owned())
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs Prometheus"]
async fn broker_failures_fire_alerts() -> Result<()> {
    require_prometheus()?;
    let mut operator = Operator::start_three(&[], None).await?;
    let prometheus = Prometheus::start(&operator)?;
    fs::write(operator.folder.path().join("records"), "record\n".repeat(10))?;
    for line in [
        "topic create orders --partitions 1 --replicas 3",
        "topic create single --partitions 3 --replicas 1",
        "topic create strict --partitions 1 --replicas 3 --config min.insync.replicas=3",
        "quota set --default-user --produce 10MiB",
        "produce orders --file records",
        "consume orders --group billing --from beginning --count 4",
        "user create audit",
    ] {
        operator.run(line).await?;
    }
    prometheus
        .wait_for_result(r#"group_partition:quire_lag_records:max{group="billing",topic="orders"} == 6"#)
        .await?;
    prometheus.wait_for_result(r#"quire_group_lag_records{group="billing",topic="orders"} == 6"#).await?;
    prometheus.wait_for_result(r#"absent(ALERTS{severity="critical"})"#).await?;
    let query = r#"sum(quire_topic_produce_bytes_total{topic="orders"}) == sum(quire_principal_produce_bytes_total) > 0"#;
    prometheus.wait_for_result(query).await?;
    // A scrape must not write to the offsets topic.
    prometheus.wait_for_result("count(idelta(quire_log_bytes[1m]) == 0) == 3").await?;
    let mut recording = RecordedScrapes::default();
    operator.wait_for_status_text("all well").await?;
    recording.scrape_expecting(&operator, &[]).await?;
    operator.node(2).kill()?;
    operator.run("produce orders --file records").await?;
    operator.run("consume orders --from beginning --count 1").await?;
    for (alert, label) in [
        ("BrokerDown", r#"broker="2""#),
        ("PartitionsOffline", r#"topic="single""#),
        ("PartitionsBelowMinimum", r#"topic="strict""#),
        ("PartitionsUnderReplicated", r#"topic="orders""#),
    ] {
        prometheus.wait_for_result(&format!(r#"ALERTS{{alertname="Quire{alert}",{label}}}"#)).await?;
    }
    prometheus
        .wait_for_result(r#"(quire_user_expiry_seconds{principal="audit"} - time()) / 86400 > 360 < 370"#)
        .await?;

    let dashboard: Value = serde_json::from_str(&fs::read_to_string(shipped_file("dashboard.json"))?)?;
    for panel in dashboard["panels"].as_array().context("no panels")?.iter().filter(|it| it["type"] != "row")
    {
        for target in panel["targets"].as_array().context("no targets")? {
            let query = target["expr"].as_str().context("no query")?;
            prometheus
                .wait_for_result(&query.replace("$job", "quire").replace("$__rate_interval", "1m"))
                .await?;
        }
    }
    let rules = fs::read_to_string(shipped_file("rules.yml"))?;
    let words = rules.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
    // This cluster has no mirrors, archive or share groups. The test of the manual's metrics has them.
    let absent = ["quire_mirror_", "quire_archive_", "quire_share_", "quire_dead_letters_"];
    let words = words.filter(|word| !absent.iter().any(|prefix| word.starts_with(prefix)));
    operator.run("group pause billing --yes").await?;
    // Only a restore or a loss of records gives this metric a series. The test of the manual's metrics causes one.
    for metric in words.filter(|word| word.starts_with("quire_") && *word != "quire_transaction_hanging") {
        prometheus.wait_for_result(metric).await?;
    }
    operator.run("group resume billing").await?;
    for broker in [1, 3] {
        let page = operator.folder.path().join("metrics");
        fs::write(&page, http_get(operator.node(broker).admin(), "/metrics", 200).await?)?;
        ensure_success(Command::new("promtool").args(["check", "metrics"]).stdin(File::open(page)?))?;
    }
    let alerts = ["BrokerDown", "PartitionsOffline", "PartitionsBelowMinimum", "PartitionsUnderReplicated"];
    recording.scrape_expecting(&operator, &alerts).await?;
    operator.node(3).kill()?;
    prometheus.wait_for_result(r#"ALERTS{alertname="QuireNoController"}"#).await?;
    prometheus.wait_for_result("quire_ready == 0").await?;
    // The finding follows the loss of the controller by some seconds, and the recorded scrape stands for half an hour.
    prometheus.wait_for_result(r#"quire_findings{check="no-quorum"} > 0"#).await?;
    recording.scrape_expecting(&operator, &["NoController", "BrokerNotReady", "NeedsAction"]).await?;
    recording.test_rules(operator.folder.path().join("recorded.yml"))
}
