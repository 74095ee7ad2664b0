//! A bucket in a directory, with a file for each object.

use std::io::{self, ErrorKind, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use quire_storage::disk::{Disk, OpenMode};

use super::{Bucket, BucketError, BucketErrorKind, BucketFuture, clamp};
use crate::names;

/// A directory that all brokers share. Requests run on tokio's blocking threads.
///
/// Only an object directly in a cluster's folder creates that folder. Without the folder, requests for deeper objects fail as
/// unavailable, so that an unmounted share neither looks like lost objects nor sends uploads to the local disk.
#[derive(Debug, Clone)]
pub struct DirectoryBucket {
    disk: Arc<dyn Disk>,
    root: Arc<Path>,
}

impl DirectoryBucket {
    /// Creates the bucket without accessing the disk.
    pub fn new(disk: Arc<dyn Disk>, root: PathBuf) -> DirectoryBucket {
        DirectoryBucket { disk, root: root.into() }
    }

    fn run<T: Send + 'static>(
        &self,
        verb: &'static str,
        name: &str,
        work: impl FnOnce(&DirectoryBucket, &str) -> io::Result<T> + Send + 'static,
    ) -> BucketFuture<'static, T> {
        let (bucket, path, name) = (self.clone(), self.root.join(name), name.to_owned());
        Box::pin(async move {
            let done = tokio::task::spawn_blocking(move || {
                // Names also come from manifests, which anybody with access to the directory can write.
                if name.split_terminator('/').any(|part| matches!(part, "" | "." | "..")) {
                    return Err(io::Error::other("this is not the name of an object"));
                }
                work(&bucket, &name)
            });
            done.await.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
                let kind = match error.kind() {
                    ErrorKind::NotFound if verb == "read" => BucketErrorKind::NotFound,
                    ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => BucketErrorKind::Denied,
                    _ => BucketErrorKind::Unavailable,
                };
                BucketError::new(kind, format!("cannot {verb} {}: {error}", path.display()))
            })
        })
    }

    fn check_mounted(&self, name: &str) -> io::Result<()> {
        let Some((cluster, _)) = name.split_once('/').filter(|(_, rest)| rest.contains('/')) else {
            return Ok(());
        };
        if self.entries("")?.is_some_and(|entries| entries.iter().any(|entry| entry == cluster)) {
            return Ok(());
        }
        Err(io::Error::other(format!("the folder {cluster} is missing; is the archive's directory mounted?")))
    }

    fn write(&self, name: &str, parts: &[Bytes]) -> io::Result<()> {
        let path = self.root.join(name);
        let folder = path.parent().unwrap_or(&self.root);
        let temporary = self.root.join(names::temporary(name, u128::from_le_bytes(self.disk.random_seed())));
        let create = || self.disk.open(&temporary, OpenMode::CreateNew);
        // The file comes first, because a share that is unmounted right after the check would get its folders on the local disk.
        let file = create().or_else(|_| {
            self.check_mounted(name)?;
            self.disk.create_dir_all(folder)?;
            create()
        })?;
        let slices: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let written = file.write_at(0, &slices).and_then(|()| file.sync_data());
        written
            .and_then(|()| self.disk.rename(&temporary, &path))
            .inspect_err(|_| drop(self.disk.remove(&temporary)))?;
        // Another request may have created any of the folders without syncing it yet.
        for folder in folder.ancestors() {
            match self.disk.sync_dir(folder) {
                // A folder above the archive may be unreadable, or on a file system that cannot sync.
                Err(_) if !folder.starts_with(&self.root) => break,
                synced => synced?,
            }
        }
        Ok(())
    }

    fn read(&self, name: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        let opened = self.disk.open(&self.root.join(name), OpenMode::Read);
        let file = opened.or_else(|error| self.check_mounted(name).and(Err(error)))?;
        let range = clamp(range, file.len()?);
        let mut bytes = vec![0; (range.end - range.start) as usize];
        file.read_exact_at(range.start, &mut bytes)?;
        Ok(bytes.into())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.root.join(name);
        match self.disk.remove(&path).and_then(|()| self.disk.sync_dir(path.parent().unwrap_or(&self.root))) {
            Err(error) if error.kind() == ErrorKind::NotFound => self.check_mounted(name)?,
            removed => removed?,
        }
        // Empty folders go too, except the cluster's.
        let mut folders = path.ancestors().skip(1).take(name.matches('/').count().saturating_sub(1));
        let _ = folders.try_for_each(|folder| self.disk.remove_dir(folder));
        Ok(())
    }

    /// Returns the entries of a folder, without those of the file system and file managers. Returns `None` for a file.
    fn entries(&self, name: &str) -> io::Result<Option<Vec<String>>> {
        match self.disk.list(&self.root.join(name)) {
            Ok(mut entries) => {
                entries.retain(|entry| !entry.starts_with('.') && entry != "lost+found");
                Ok(Some(entries))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Some(Vec::new())),
            Err(error) if error.kind() == ErrorKind::NotADirectory && !name.is_empty() => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn files_below(&self, prefix: &str) -> io::Result<Vec<String>> {
        let mut pending: Vec<_> =
            self.entries(prefix)?.into_iter().flatten().map(|entry| format!("{prefix}{entry}")).collect();
        let mut files = Vec::new();
        while let Some(name) = pending.pop() {
            match self.entries(&name)? {
                Some(entries) => pending.extend(entries.iter().map(|entry| format!("{name}/{entry}"))),
                None => files.push(name),
            }
        }
        files.sort_unstable();
        Ok(files)
    }

    fn folders_in(&self, prefix: &str) -> io::Result<Vec<String>> {
        let mut entries = self.entries(prefix)?.unwrap_or_default();
        entries.retain(|entry| !matches!(self.entries(&format!("{prefix}{entry}")), Ok(None)));
        Ok(entries)
    }
}

impl Bucket for DirectoryBucket {
    fn put<'a>(&'a self, name: &'a str, parts: Vec<Bytes>) -> BucketFuture<'a, ()> {
        self.run("write", name, move |bucket, name| bucket.write(name, &parts))
    }

    fn get<'a>(&'a self, name: &'a str, range: Option<Range<u64>>) -> BucketFuture<'a, Bytes> {
        self.run("read", name, move |bucket, name| bucket.read(name, range))
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>> {
        self.run("list", prefix, DirectoryBucket::files_below)
    }

    fn list_folders<'a>(&'a self, prefix: &'a str) -> BucketFuture<'a, Vec<String>> {
        self.run("list", prefix, DirectoryBucket::folders_in)
    }

    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()> {
        self.run("remove", name, DirectoryBucket::remove)
    }
}
