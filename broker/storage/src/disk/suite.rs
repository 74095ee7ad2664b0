//! The contract of a disk: each test runs on the machine's disk, with its own calls and with the portable ones, and on the simulated one.

use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};

use super::{Disk, DiskFile, OpenMode, OsDisk, SimDisk, system};

fn on_each_disk(test: impl Fn(&dyn Disk, &Path)) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    test(&OsDisk, dir.path());
    let dir = tempfile::tempdir().expect("a temporary directory");
    system::portable::run(|| test(&OsDisk, dir.path()));
    let sim = SimDisk::new(1);
    let dir = PathBuf::from("/data");
    sim.create_dir_all(&dir).expect("an empty disk");
    test(&sim, &dir);
}

fn error_kind<T>(result: io::Result<T>) -> Option<io::ErrorKind> {
    result.err().map(|error| error.kind())
}

fn write(file: &dyn DiskFile, position: u64, bytes: &[u8]) {
    file.write_at(position, &[IoSlice::new(bytes)]).expect("room");
}

fn read_file(disk: &dyn Disk, path: &Path) -> Vec<u8> {
    let file = disk.open(path, OpenMode::Read).expect("there");
    let mut bytes = vec![0; file.len().expect("a length") as usize];
    file.read_exact_at(0, &mut bytes).expect("all of it");
    bytes
}

#[test]
fn bytes_are_read_as_written_and_holes_as_zeros() {
    on_each_disk(|disk, dir| {
        let file = disk.open(&dir.join("f"), OpenMode::CreateNew).expect("new");
        assert!(file.is_empty().expect("a length"));
        file.write_at(1000, &[IoSlice::new(b"de"), IoSlice::new(b""), IoSlice::new(b"parted")])
            .expect("room");
        write(&*file, 1002, b"--");
        let mut buf = [9; 12];
        assert_eq!(file.read_at(998, &mut buf).expect("read"), 10);
        assert_eq!(&buf, b"\0\0de--rted\x09\x09");
        assert_eq!(file.read_at(1008, &mut buf).expect("at the end"), 0);
        assert_eq!(file.read_at(5000, &mut buf).expect("behind the end"), 0);
        assert_eq!(error_kind(file.read_exact_at(1000, &mut buf)), Some(io::ErrorKind::UnexpectedEof));
        file.allocate(3000).expect("room");
        file.allocate(10).expect("already there");
        assert_eq!(file.len().expect("a length"), 3000);
        file.write_back(1001..1005).expect("a range need not be aligned");
        file.sync_data().expect("synced");
        let bytes = read_file(disk, &dir.join("f"));
        assert_eq!((&bytes[1000..1010], bytes.len()), (b"de--rted\0\0".as_slice(), 3000));
    });
}

#[test]
fn uncached_writes_of_any_alignment_replace_what_readers_have_cached() {
    const BLOCK: usize = 4096;
    let lens = [1, BLOCK - 1, 2 * BLOCK, 3 * BLOCK + 7, 100, BLOCK - 107, 5 * 1024 * 1024 + 1, BLOCK];
    let expected = Vec::from_iter((0..lens.iter().sum()).map(|index: usize| (index % 251) as u8));
    on_each_disk(|disk, dir| {
        let file = disk.open(&dir.join("f"), OpenMode::CreateNew).expect("new");
        file.allocate(expected.len() as u64).expect("room");

        let mut position = 0;
        for len in lens {
            let mut read = vec![0; len];
            file.read_exact_at(position as u64, &mut read).expect("allocated");
            let slices = Vec::from_iter(expected[position..][..len].chunks(len / 3 + 1).map(IoSlice::new));
            file.write_uncached(position as u64, &slices).expect("room");
            position += len;
        }
        assert!(read_file(disk, &dir.join("f")) == expected);
    });
}

#[test]
fn open_modes_are_enforced() {
    on_each_disk(|disk, dir| {
        let path = dir.join("f");
        assert_eq!(error_kind(disk.open(&path, OpenMode::Read)), Some(io::ErrorKind::NotFound));
        assert_eq!(error_kind(disk.open(&path, OpenMode::ReadWrite)), Some(io::ErrorKind::NotFound));
        write(&*disk.open(&path, OpenMode::CreateNew).expect("new"), 0, b"a");
        assert_eq!(error_kind(disk.open(&path, OpenMode::CreateNew)), Some(io::ErrorKind::AlreadyExists));
        let reader = disk.open(&path, OpenMode::Read).expect("there");
        assert!(reader.write_at(0, &[IoSlice::new(b"b")]).is_err());
        write(&*disk.open(&path, OpenMode::ReadWrite).expect("there"), 1, b"b");
        assert_eq!(reader.len().expect("a length"), 2);
        let orphan = dir.join("missing").join("f");
        assert_eq!(error_kind(disk.open(&orphan, OpenMode::CreateNew)), Some(io::ErrorKind::NotFound));
    });
}

#[test]
fn files_and_directories_are_created_renamed_and_removed() {
    on_each_disk(|disk, dir| {
        disk.create_dir_all(&dir.join("b/c")).expect("room");
        disk.create_dir_all(&dir.join("b/c")).expect("already there");
        for name in ["z", "a"] {
            write(&*disk.open(&dir.join(name), OpenMode::CreateNew).expect("new"), 0, name.as_bytes());
        }
        assert_eq!(disk.list(dir).expect("there"), ["a", "b", "z"]);
        let kept_open = disk.open(&dir.join("z"), OpenMode::Read).expect("there");
        disk.rename(&dir.join("a"), &dir.join("z")).expect("replaces");
        disk.sync_dir(dir).expect("synced");
        assert_eq!(
            (disk.list(dir).expect("there").as_slice(), read_file(disk, &dir.join("z"))),
            (["b".to_owned(), "z".to_owned()].as_slice(), b"a".to_vec())
        );
        disk.rename(&dir.join("z"), &dir.join("b/y")).expect("into another directory");
        assert_eq!(disk.list(&dir.join("b")).expect("there"), ["c", "y"]);
        disk.remove(&dir.join("b/y")).expect("there");
        disk.sync_dir(&dir.join("b")).expect("synced");
        let mut byte = [0];
        kept_open.read_exact_at(0, &mut byte).expect("a file without a name can be read");
        assert_eq!(&byte, b"z");
        assert!(disk.remove_dir(&dir.join("b")).is_err(), "not empty");
        disk.remove_dir(&dir.join("b/c")).expect("empty");
        disk.remove_dir(&dir.join("b")).expect("empty");
        assert_eq!(disk.list(dir).expect("there"), Vec::<String>::new());
    });
}

#[test]
fn missing_paths_return_not_found() {
    on_each_disk(|disk, dir| {
        let missing = dir.join("missing");
        assert_eq!(error_kind(disk.list(&missing)), Some(io::ErrorKind::NotFound));
        assert_eq!(error_kind(disk.remove(&missing)), Some(io::ErrorKind::NotFound));
        assert_eq!(error_kind(disk.remove_dir(&missing)), Some(io::ErrorKind::NotFound));
        assert_eq!(error_kind(disk.rename(&missing, &dir.join("b"))), Some(io::ErrorKind::NotFound));
        assert_eq!(error_kind(disk.sync_dir(&missing)), Some(io::ErrorKind::NotFound));
        disk.free_bytes(dir).expect("known");
    });
}

#[test]
fn a_lock_has_one_holder() {
    on_each_disk(|disk, dir| {
        let path = dir.join("lock");
        let held = disk.lock(&path).expect("free");
        assert_eq!(error_kind(disk.lock(&path)), Some(io::ErrorKind::WouldBlock));
        drop(held);
        drop(disk.lock(&path).expect("free again"));
    });
}

#[test]
fn a_barrier_syncs_its_own_file_system() {
    on_each_disk(|disk, dir| {
        // The machine's disk has none on some file systems, or while other programs write much.
        let Some(barrier) = disk.open_barrier(dir) else { return };
        write(&*disk.open(&dir.join("f"), OpenMode::CreateNew).expect("new"), 0, b"departed");
        assert!(barrier.covers(dir));
        barrier.sync().expect("a healthy disk");
        assert_eq!(read_file(disk, &dir.join("f")), b"departed");
    });
    let dir = tempfile::tempdir().expect("a temporary directory");
    assert!(OsDisk.open_barrier(dir.path()).is_none_or(|barrier| !barrier.covers(Path::new("/dev"))));
    system::portable::run(|| assert!(OsDisk.open_barrier(dir.path()).is_none()));
}
