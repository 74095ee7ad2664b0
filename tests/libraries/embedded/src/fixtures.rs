//! Unpacks the data directories that releases have written. Each version has one archive in `tests/fixtures`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

/// Returns the path of a version's archive.
pub fn fixture_archive(version: u32) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../fixtures/v{version}.tar.gz"))
}

/// Unpacks the contents of one folder of a version's archive, such as `cluster/1`. The files get the current time.
pub fn unpack_fixture(version: u32, folder: &str) -> Result<TempDir> {
    let target = tempfile::tempdir()?;
    let mut tar = Command::new("tar");
    tar.arg("-xzmf").arg(fixture_archive(version)).arg("-C").arg(target.path());
    tar.arg(format!("--strip-components={}", folder.split('/').count())).arg(folder);

    let output = tar.output().context("the fixtures need tar")?;
    ensure!(output.status.success(), "{tar:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(target)
}
