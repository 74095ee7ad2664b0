//! Runs the client's examples as processes.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use rustix::process::{Pid, Signal, kill_process};

use crate::support::until;

/// A process of an example. It is killed when it is dropped.
pub struct ServiceProcess(Child);

impl ServiceProcess {
    /// Uses `profile.toml` in the folder, and appends errors to `service.err` there.
    pub fn start(program: &str, folder: &Path, arguments: &[&str]) -> Result<ServiceProcess> {
        let errors = File::options().create(true).append(true).open(folder.join("service.err"))?;
        let mut command = Command::new(program);
        command.args(arguments).env("QUIRE_PROFILE", folder.join("profile.toml"));
        Ok(ServiceProcess(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors).spawn()?))
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }

    pub async fn wait_for_success(mut self) -> Result<()> {
        until("the process ends", async || Ok(self.0.try_wait()?.is_some())).await?;
        let status = self.0.wait()?;
        ensure!(status.success(), "a process of the service ended with {status}");
        Ok(())
    }
}

impl Drop for ServiceProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
