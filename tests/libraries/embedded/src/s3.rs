//! A real S3 server on loopback: MinIO, which `.ci/tools` installs.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use quire_archive::{Bucket, S3Credentials, S3Options};
use tempfile::TempDir;

use crate::poll::HANG_TIMEOUT;
use crate::{Retry, block_until, reserve_address};

const KEY_ID: &str = "quire-test";
const SECRET: &str = "not-a-secret";
const BUCKET: &str = "archive";
const PREFIX: &str = "quire/";

/// A server with one empty bucket. Dropping it ends the server and removes its data.
#[derive(Debug)]
pub struct S3Server {
    process: Child,
    address: SocketAddr,
    dir: TempDir,
}

impl S3Server {
    /// Starts `minio` from the `PATH`, and blocks until it serves.
    pub fn start() -> Result<S3Server> {
        let (dir, address) = (tempfile::tempdir()?, reserve_address()?);
        // MinIO treats each folder of a new drive as a bucket.
        fs::create_dir_all(dir.path().join("data").join(BUCKET))?;
        fs::write(dir.path().join("secret"), SECRET)?;
        let log = dir.path().join("log");
        let process = Command::new("minio")
            .args(["server", "--quiet", "--address", &address.to_string(), "data"])
            .current_dir(dir.path())
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", dir.path())
            .envs([
                ("MINIO_ROOT_USER", KEY_ID),
                ("MINIO_ROOT_PASSWORD", SECRET),
                ("MINIO_UPDATE", "off"),
                ("MINIO_BROWSER", "off"),
            ])
            // With this, MinIO accepts the root file system and allocates fewer buffers in advance.
            .env("MINIO_CI_CD", "on")
            .stdout(Stdio::null())
            .stderr(File::create(&log)?)
            .spawn()
            .context("cannot run minio: install conda-forge's minio-server")?;
        let mut server = S3Server { process, address, dir };
        block_until("MinIO serves", || {
            ensure!(server.process.try_wait()?.is_none(), "MinIO ended: {}", fs::read_to_string(&log)?);
            Ok(Retry(check_health(address)))
        })?;
        Ok(server)
    }

    /// Returns the value for `archive.url`.
    pub fn url(&self) -> String {
        format!("s3://{BUCKET}/{}", PREFIX.trim_end_matches('/'))
    }

    /// Returns the variables that point a broker or a command at this server.
    pub fn env(&self) -> Vec<(&'static str, String)> {
        vec![
            ("QUIRE_ARCHIVE_URL", self.url()),
            ("QUIRE_ARCHIVE_ENDPOINT", format!("http://{}", self.address)),
            ("QUIRE_ARCHIVE_ACCESS_KEY_ID", KEY_ID.to_owned()),
            ("QUIRE_ARCHIVE_SECRET_ACCESS_KEY_FILE", self.dir.path().join("secret").display().to_string()),
            ("NO_PROXY", self.address.ip().to_string()),
        ]
    }

    /// Returns the options of a client for [`S3Server::url`].
    pub fn options(&self) -> S3Options {
        S3Options {
            bucket: BUCKET.to_owned(),
            prefix: PREFIX.to_owned(),
            endpoint: Some(format!("http://{}", self.address)),
            region: "us-east-1".to_owned(),
            credentials: S3Credentials::Keys {
                id: KEY_ID.to_owned(),
                secret: SECRET.to_owned(),
                session_token: None,
            },
            authorities: Vec::new(),
            is_virtual_hosted: false,
            sends_checksum: true,
            encryption: None,
        }
    }

    /// Returns a client for [`S3Server::url`].
    pub fn bucket(&self) -> Arc<dyn Bucket> {
        self.options().open().expect("the options are valid")
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}

fn check_health(address: SocketAddr) -> Result<()> {
    let (mut stream, mut response) = (TcpStream::connect(address)?, String::new());
    stream.set_read_timeout(Some(HANG_TIMEOUT))?;
    stream.write_all(b"GET /minio/health/cluster HTTP/1.0\r\n\r\n")?;
    stream.read_to_string(&mut response)?;
    ensure!(response.split(' ').nth(1) == Some("200"), "{response}");
    Ok(())
}
