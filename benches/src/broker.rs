//! A `quire broker` in a child process.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use quire::bench::broker::{Endpoint, Target};
use quire::bench::probe::{BrokerProbe, Probe};
use quire::drill::cluster::{Cluster, ClusterSetup};
use quire_client::{Profile, Transport};
use tempfile::TempDir;

/// The topic that benchmarks use.
pub const TOPIC: &str = "bars";

/// A standalone broker. Dropping it kills the process and removes its data.
#[derive(Debug)]
pub struct BrokerProcess {
    cluster: Cluster,
    transport: Option<Transport>,
    _folder: TempDir,
}

impl BrokerProcess {
    /// Starts a broker on an empty directory in `dir`.
    pub async fn start(dir: &Path) -> Result<BrokerProcess> {
        let folder = tempfile::tempdir_in(dir)?;
        let cluster = Cluster::start(ClusterSetup::new(&std::env::current_exe()?, folder.path(), 1)).await?;
        Ok(BrokerProcess { cluster, transport: None, _folder: folder })
    }

    /// Makes the broker's clients insist on QUIC, for a comparison with bare QUIC.
    #[must_use]
    pub fn over_quic(self) -> BrokerProcess {
        BrokerProcess { transport: Some(Transport::Quic), ..self }
    }

    /// Stops the broker cleanly and starts it again on the same data.
    ///
    /// # Errors
    /// If the broker does not stop cleanly, or does not start again.
    pub async fn restart(&mut self) -> Result<()> {
        self.cluster.terminate().await?;
        Ok(self.cluster.heal().await?)
    }

    /// Kills the broker and starts it again on the same data.
    ///
    /// # Errors
    /// If the broker does not start again.
    pub async fn kill_and_restart(&mut self) -> Result<()> {
        self.cluster.nodes_mut()[0].kill()?;
        Ok(self.cluster.heal().await?)
    }

    /// The broker's process id.
    pub fn pid(&self) -> Result<u32> {
        self.cluster.nodes()[0].pid().context("the broker does not run")
    }

    pub(crate) fn bench_target(&self) -> Result<Target> {
        let probe =
            Probe::new(vec![BrokerProbe { process: Some(self.pid()?), admin: None, token_file: None }]);
        Ok(Target::existing(Endpoint::Native(Box::new(self.profile()?)), probe))
    }

    /// Returns the profile for the broker's clients.
    pub fn profile(&self) -> Result<Profile> {
        Ok(self.cluster.profile()?.transport(self.transport))
    }

    /// Returns every segment file, sorted by path.
    pub fn segments(&self) -> Result<Vec<PathBuf>> {
        let mut segments = Vec::new();
        collect_segments(&self.cluster.nodes()[0].data().join("topics"), &mut segments)?;
        segments.sort();
        Ok(segments)
    }
}

fn collect_segments(dir: &Path, into: &mut Vec<PathBuf>) -> Result<()> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            collect_segments(&entry.path(), into)?;
        } else if entry.path().extension().is_some_and(|extension| extension == "log") {
            into.push(entry.path());
        }
    }
    Ok(())
}
