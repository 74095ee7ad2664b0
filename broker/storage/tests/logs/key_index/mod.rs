//! The key index, checked against a plain scan of the log.

mod cases;
mod model;

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::PathBuf;

use bytes::Bytes;
use quire_protocol::batch::{BatchBuilder, BatchHeader, Compression, Record, RecordView, Records};
use quire_protocol::frame;
use quire_protocol::ids::{Offset, Timestamp};
use quire_storage::disk::{Disk, OpenMode, SimDisk};
use quire_storage::{KeyLookupError, LogOptions, LogReader, NewBatch};

use crate::harness::{DIR, files_with_suffix, small_options};

const ALL: std::ops::Range<Offset> = Offset::ZERO..Offset::MAX;

fn indexed_options(run_entries: usize) -> LogOptions {
    LogOptions { has_key_index: true, key_index_run_entries: run_entries, ..small_options() }
}

fn batch_of(records: impl IntoIterator<Item = Record>, compression: Compression) -> NewBatch {
    let mut builder = BatchBuilder::new(compression);
    for (time, record) in (0..).zip(records) {
        builder.push(&record, Timestamp(time)).expect("small records fit");
    }
    let bytes = builder.finish().expect("it compresses");
    NewBatch { header: BatchHeader::check(&bytes).expect("just built"), bytes: bytes[..].into() }
}

/// Reads the log as a consumer does, and groups its records by key.
fn scan_by_key(reader: &LogReader) -> BTreeMap<Bytes, Vec<RecordView>> {
    let mut by_key = BTreeMap::<_, Vec<_>>::new();
    for frame in reader.frames_since(Offset::ZERO) {
        let batch = frame.expect("the log is intact").1.slice(frame::HEADER_LEN..);
        let header = BatchHeader::parse(&batch).expect("a batch");
        for record in Records::open(&header, &batch).expect("it decompresses").map_while(Result::ok) {
            if let Some(key) = record.key.clone().filter(|_| record.offset >= reader.log_start()) {
                by_key.entry(key).or_default().push(record);
            }
        }
    }
    by_key
}

/// Reads every page of a key's records.
fn read_history(
    reader: &LogReader,
    key: &[u8],
    mut offsets: std::ops::Range<Offset>,
    bytes_max: usize,
) -> Result<Vec<RecordView>, KeyLookupError> {
    let mut records = Vec::new();
    loop {
        let page = reader.records_of_key(key, offsets.clone(), bytes_max)?;
        let value_bytes: usize = page.records.iter().flat_map(|record| &record.value).map(Bytes::len).sum();
        assert!(page.records.len() == 1 || value_bytes <= bytes_max, "a page keeps its limit");
        assert!(page.next.is_none() || !page.records.is_empty(), "only the last page may be empty");
        records.extend(page.records);
        match page.next {
            Some(next) => offsets.start = next,
            None => return Ok(records),
        }
    }
}

/// Checks the last record and the history of every key in the log.
#[track_caller]
fn assert_matches_scan(reader: &LogReader) {
    for (key, records) in scan_by_key(reader) {
        assert_eq!(reader.last_record_of_key(&key, Offset::MAX).expect("indexed").as_ref(), records.last());
        assert_eq!(read_history(reader, &key, ALL, 1000).expect("indexed"), records);
    }
    assert_eq!(reader.last_record_of_key(b"never written", Offset::MAX).expect("indexed"), None);
}

/// The paths and contents of the index's complete files.
fn read_index_files(disk: &SimDisk) -> Vec<(PathBuf, Vec<u8>)> {
    read_files(disk, ".keys")
}

fn read_files(disk: &SimDisk, suffix: &str) -> Vec<(PathBuf, Vec<u8>)> {
    let read = |path: PathBuf| {
        let file = disk.open(&path, OpenMode::Read).expect("listed");
        let mut bytes = vec![0; file.len().expect("open") as usize];
        file.read_exact_at(0, &mut bytes).expect("whole");
        (path, bytes)
    };
    files_with_suffix(disk, suffix).into_iter().map(read).collect()
}

/// Replaces a closed log with a backup of all its files. The index's newer files stay, as after unpacking over the directory.
fn restore_log(disk: &SimDisk, backup: &[(PathBuf, Vec<u8>)]) {
    for path in files_with_suffix(disk, "") {
        if path.extension().is_none_or(|it| it != "keys") || backup.iter().any(|(kept, _)| *kept == path) {
            disk.remove(&path).expect("listed");
        }
    }
    restore_files(disk, backup);
    for (path, _) in backup {
        disk.open(path, OpenMode::Read).and_then(|file| file.sync_data()).expect("restored");
    }
    disk.sync_dir(DIR.as_ref()).expect("it exists");
}

/// Puts back those of the files that no longer exist, as a restore from a backup may.
fn restore_files(disk: &SimDisk, files: &[(PathBuf, Vec<u8>)]) {
    for (path, bytes) in files {
        if let Ok(file) = disk.open(path, OpenMode::CreateNew) {
            file.write_at(0, &[IoSlice::new(bytes)]).expect("room");
        }
    }
}
