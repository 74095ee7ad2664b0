//! Stores data directories in the repository, with each file gzipped.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;

use anyhow::{Context, Result};
use flate2::{Compression as Level, read::GzDecoder, write::GzEncoder};

/// Files that a broker recreates at each start.
const SKIPPED_FILES: &[&str] = &["lock", "client-profile.toml"];

/// Compresses the directory `data` into `target`.
pub fn pack(data: &Path, target: &Path) -> Result<()> {
    for entry in fs::read_dir(data)? {
        let path = entry?.path();
        let name = path.file_name().context("an entry has a name")?.to_string_lossy().into_owned();
        if SKIPPED_FILES.contains(&&*name) {
            continue;
        }
        if path.is_dir() {
            pack(&path, &target.join(name))?;
        } else {
            fs::create_dir_all(target)?;
            let mut encoder =
                GzEncoder::new(fs::File::create(target.join(format!("{name}.gz")))?, Level::best());
            encoder.write_all(&fs::read(&path)?)?;
            encoder.finish()?;
        }
    }
    Ok(())
}

/// Decompresses `fixture` into the directory `data`.
pub fn unpack(fixture: &Path, data: &Path) -> Result<()> {
    for entry in fs::read_dir(fixture)? {
        let path = entry?.path();
        let name = path.file_name().context("an entry has a name")?.to_string_lossy().into_owned();
        if path.is_dir() {
            fs::create_dir(data.join(&name))?;
            unpack(&path, &data.join(&name))?;
        } else {
            let mut bytes = Vec::new();
            GzDecoder::new(fs::File::open(&path)?).read_to_end(&mut bytes)?;
            fs::write(data.join(name.trim_end_matches(".gz")), bytes)?;
        }
    }
    Ok(())
}
