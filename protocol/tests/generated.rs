//! The Rust code of the Protobuf schemas is committed, so that programs that use the client compile no Protobuf compiler.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

const REWRITE_COMMAND: &str = "QUIRE_WRITE_PROTOBUF=1 cargo test -p quire-protocol --test generated";

#[test]
fn generated_code_matches_the_schemas() -> Result<()> {
    let committed = Path::new(env!("CARGO_MANIFEST_DIR")).join("generated");
    if std::env::var_os("QUIRE_WRITE_PROTOBUF").is_some() {
        generate(&committed)?;
    }

    let fresh = tempfile::tempdir()?;
    generate(fresh.path())?;
    ensure!(
        read_files(fresh.path())? == read_files(&committed)?,
        "protocol/generated differs from the schemas. Rewrite it with: {REWRITE_COMMAND}"
    );
    Ok(())
}

fn generate(folder: &Path) -> Result<()> {
    let includes = [Path::new(env!("CARGO_MANIFEST_DIR")).join("proto")];
    prost_build::Config::new().out_dir(folder).compile_fds(protox::compile(["advice.proto"], &includes)?)?;

    let schemas =
        ["catalog.proto", "control.proto", "metadata.proto", "peer.proto", "join.proto", "raft.proto"];
    prost_build::Config::new()
        .out_dir(folder)
        .btree_map(["."])
        .extern_path(".quire.advice.v1", "crate::rpc::advice")
        .bytes([".quire.peer.v1", ".quire.raft.v1"])
        .compile_fds(protox::compile(schemas, &includes)?)?;

    // This schema imports the metadata messages, which have their own module.
    prost_build::Config::new()
        .out_dir(folder)
        .btree_map(["."])
        .extern_path(".quire.advice.v1", "crate::rpc::advice")
        .extern_path(".quire.metadata.v1", "crate::rpc::metadata")
        .compile_fds(protox::compile(["controller.proto"], &includes)?)?;
    Ok(())
}

fn read_files(folder: &Path) -> Result<BTreeMap<OsString, String>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        files.insert(entry.file_name(), fs::read_to_string(entry.path())?);
    }
    Ok(files)
}
