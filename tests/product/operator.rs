//! A cluster of processes, driven through the command line and the admin servers.

use anyhow::{Context, Result, ensure};
use quire::drill::cluster::{Cluster, ClusterSetup, FirstStart, Node};
use quire_client::BrokerId;
use quire_test_support::{eventually, without_machine_noise};
use quire_tests::process::{node_setup, quire_binary};
use serde_json::Value;
use tokio::process::Command;
use tokio::time::timeout;

use crate::support::TIMEOUT;

pub struct Operator {
    pub cluster: Cluster,
    pub folder: tempfile::TempDir,
}

impl Operator {
    /// Starts three voters with these environment variables.
    pub async fn start_three(settings: &[&str], peer_relays: Option<u64>) -> Result<Operator> {
        let folder = tempfile::tempdir()?;
        let wrappers = (1..=3).map(|id| (BrokerId(id), env_prefix(settings))).collect();
        let setup =
            ClusterSetup { wrappers, peer_relays, ..ClusterSetup::new(&quire_binary()?, folder.path(), 3) };
        let operator = Operator { cluster: Cluster::start(setup).await?, folder };
        operator.run("cluster profile --data broker-3").await?;
        operator.wait_for_status(|status| status["voters"][2] == 3 && status["is_well"] == true).await?;
        Ok(operator)
    }

    pub async fn start_one(settings: &[&str]) -> Result<Operator> {
        let folder = tempfile::tempdir()?;
        let wrappers = [(BrokerId(1), env_prefix(settings))].into();
        let setup = ClusterSetup { wrappers, ..ClusterSetup::new(&quire_binary()?, folder.path(), 1) };
        let operator = Operator { cluster: Cluster::start(setup).await?, folder };
        operator.run("cluster profile --data broker-1").await?;
        Ok(operator)
    }

    /// Waits until a broker has logged `line`, and checks that it did so only once.
    pub async fn ensure_logged_once(&mut self, broker: u64, line: &str) -> Result<()> {
        let path = self.node(broker).log();
        let log = eventually(async || ensure_contains(std::fs::read_to_string(&path)?, line)).await?;
        ensure!(log.matches(line).count() == 1, "{line:?} is repeated:\n{log}");
        Ok(())
    }

    pub fn node(&mut self, broker: u64) -> &mut Node {
        &mut self.cluster.nodes_mut()[broker as usize - 1]
    }

    /// Creates a broker on new ports without starting it.
    pub async fn new_node(&self, broker: u32, first_start: FirstStart) -> Result<Node> {
        Ok(Node::new(node_setup(self.folder.path(), broker, first_start)?).await?)
    }

    /// Runs a `quire` command, which may start with `NAME=value`. Returns the exit code and stdout + stderr.
    pub async fn try_run(&self, line: &str) -> Result<(Option<i32>, String)> {
        let home = self.folder.path();
        let mut command = Command::new(quire_binary()?);
        let variables: Vec<_> = line.split(' ').map_while(|word| word.split_once('=')).collect();
        command.args(line.split(' ').skip(variables.len())).current_dir(home).kill_on_drop(true);
        command.env_clear().envs(variables).env("HOME", home);
        let output = timeout(TIMEOUT, command.output()).await.with_context(|| line.to_owned())??;
        let stderr = without_machine_noise(&String::from_utf8(output.stderr)?);
        Ok((output.status.code(), String::from_utf8(output.stdout)? + stderr.as_str()))
    }

    pub async fn run(&self, line: &str) -> Result<String> {
        let (code, text) = self.try_run(line).await?;
        ensure!(code == Some(0), "quire {line}: {text}");
        Ok(text)
    }

    pub async fn wait_for_status(&self, condition: impl Fn(&Value) -> bool) -> Result<Value> {
        eventually(async || {
            let (_, text) = self.try_run("cluster status --json").await?;
            let status = serde_json::from_str(text.lines().next().unwrap_or_default()).context(text)?;
            ensure!(condition(&status), "{status}");
            Ok(status)
        })
        .await
    }

    /// Waits until `quire cluster status` prints `expected`, and returns the output.
    pub async fn wait_for_status_text(&self, expected: &str) -> Result<String> {
        eventually(async || ensure_contains(self.try_run("cluster status").await?.1, expected)).await
    }
}

/// Returns an `env` command prefix that sets these variables.
pub fn env_prefix(settings: &[&str]) -> Vec<String> {
    ["env"].iter().chain(settings).map(|word| (*word).to_owned()).collect()
}

pub fn ensure_contains(text: String, expected: &str) -> Result<String> {
    ensure!(text.contains(expected), "no {expected:?} in:\n{text}");
    Ok(text)
}
