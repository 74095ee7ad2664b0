//! Certificates of brokers and users renew automatically over years simulated with libfaketime.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_client::BrokerId;
use quire_test_support::wait_until;
use quire_tests::process::{FakeClock, quire_binary};
use serde_json::Value;

const DAY_SECONDS: i64 = 86_400;

/// Brokers and clients that share a fake clock.
struct FakeClockCluster<'a> {
    cluster: Cluster,
    clock: FakeClock,
    home: &'a Path,
}

impl FakeClockCluster<'_> {
    async fn start(home: &Path, brokers: u32) -> Result<FakeClockCluster<'_>> {
        let clock = FakeClock::new(home)?;
        let mut setup = ClusterSetup::new(&quire_binary()?, home, brokers);
        setup.wrappers.extend((1..=brokers).map(|id| (BrokerId(id), clock.command_prefix())));
        let world = FakeClockCluster { cluster: Cluster::start(setup).await?, clock, home };
        world.cluster.profile()?.save(&home.join("admin.toml"))?;
        world.run_quire("./admin.toml", "topic create t --partitions 1 --config retention.ms=-1")?;
        let service = world.run_quire("./admin.toml", "user create service --may produce:t")?;
        for file in ["service.toml", "copy.toml", "forgotten.toml"] {
            fs::write(home.join(file), &service)?;
        }
        Ok(world)
    }

    fn run_quire(&self, profile: &str, line: &str) -> Result<String> {
        let wrapper = self.clock.command_prefix();
        let mut command = Command::new(&wrapper[0]);
        command.args(&wrapper[1..]).arg(quire_binary()?).args(["--profile", profile]).args(line.split(' '));
        let done = command.current_dir(self.home).env("XDG_CONFIG_HOME", self.home).output()?;
        ensure!(done.status.success(), "{profile} {line}: {}", String::from_utf8_lossy(&done.stderr));
        Ok(String::from_utf8(done.stdout)?)
    }

    /// Kills all brokers and restarts them on `day`.
    async fn restart_on_day(&mut self, day: i64) -> Result<()> {
        self.cluster.nodes_mut().iter_mut().try_for_each(|node| node.kill())?;
        self.clock.set_offset(day * DAY_SECONDS)?;
        Ok(self.cluster.heal().await?)
    }

    /// Runs one broker with its clock ahead until it has renewed its certificate.
    async fn renew_with_clock_ahead(&mut self, days: i64) -> Result<()> {
        let folder = tempfile::tempdir()?;
        let ahead = FakeClock::new(folder.path())?;
        ahead.set_offset(days * DAY_SECONDS)?;
        let node = &mut self.cluster.nodes_mut()[1];
        let certificate = node.data().join("tls/broker.pem");
        let before = fs::read(&certificate)?;
        node.kill()?;
        node.set_wrapper(ahead.command_prefix());
        node.start()?;
        let renewed = wait_until("the renewal", async || Ok(fs::read(&certificate)? != before)).await;
        renewed.with_context(|| node.log_tail())?;
        node.kill()?;
        node.set_wrapper(self.clock.command_prefix());
        Ok(self.cluster.heal().await?)
    }

    /// Uses each profile. Returns the number of records in the topic.
    fn exercise_profiles(&self) -> Result<usize> {
        self.run_quire("./service.toml", "produce t one")?;
        self.run_quire("./copy.toml", "produce t two")?;
        Ok(self.run_quire("./admin.toml", "consume t --from beginning --until end")?.lines().count())
    }

    fn ca_status(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.run_quire("./admin.toml", "cluster authority show --json")?)?)
    }

    async fn wait_for_ca(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Result<()> {
        let waited = wait_until(what, async || Ok(condition(&self.ca_status()?))).await;
        waited.with_context(|| format!("{:?}", self.ca_status()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs libfaketime"]
async fn ca_rotates_across_400_day_outages() -> Result<()> {
    let home = tempfile::tempdir()?;
    let mut world = FakeClockCluster::start(home.path(), 3).await?;
    let first = world.ca_status()?["name"].clone();
    world.renew_with_clock_ahead(400).await?;
    let tls = world.cluster.nodes()[2].data().join("tls");
    let first_files =
        ["authority.pem", "broker.pem", "broker.key"].map(|name| (tls.join(name), fs::read(tls.join(name))));
    for round in 1..=11 {
        // Simulates a broker that failed to store its renewed certificates.
        for (path, bytes) in first_files.iter().filter(|_| round == 9) {
            fs::write(path, bytes.as_ref().expect("it was read"))?;
        }
        world.restart_on_day(400 * round).await?;
        match round {
            5 => world.wait_for_ca("the rotation begins", |now| now["next_name"].is_string()).await?,
            7 => world.wait_for_ca("the rotation finishes", |now| now["name"] != first).await?,
            10 => world.wait_for_ca("the next one begins", |now| now["next_name"].is_string()).await?,
            _ => {}
        }
        assert_eq!(world.exercise_profiles()?, 2 * round as usize);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow; needs libfaketime"]
async fn standalone_survives_wrong_clocks_and_eleven_years_offline() -> Result<()> {
    let home = tempfile::tempdir()?;
    let mut world = FakeClockCluster::start(home.path(), 1).await?;
    for day in [400, 0, 740] {
        world.restart_on_day(day).await?;
        world.exercise_profiles()?;
    }
    let produced = world.run_quire("./forgotten.toml", "produce t three");
    assert!(produced.is_err(), "it expired more than a year ago");

    world.restart_on_day(740 + 11 * 365).await?;
    assert!(world.ca_status().is_err(), "everything has expired");
    let data = world.cluster.nodes()[0].data();
    world.run_quire(
        "rescued",
        &format!("cluster profile --data {}", data.strip_prefix(home.path())?.display()),
    )?;
    assert_eq!(world.run_quire("rescued", "consume t --from beginning --until end")?.lines().count(), 6);
    Ok(())
}
