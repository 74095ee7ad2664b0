//! Compares the ring that a start finds with its marker, and records which logs may have lost records.

use std::io;
use std::path::{Path, PathBuf};

use quire_protocol::CollectBTree;

use super::marker::{self, Marker};
use super::ring::{Ring, RingName};
use super::scan::{self, Damage, ScannedRing};
use super::{Journal, log_dir};
use crate::disk::{Disk, OpenMode};
use crate::suspicion::Suspicion;
use crate::{checkpoint, manifest};

const LOSS_NOTE_NAME: &str = "records-may-be-lost";
const FOREIGN_PREFIX: &str = "foreign-";

/// The journal's files in a data directory.
pub(super) struct JournalFiles<'a> {
    disk: &'a dyn Disk,
    data_dir: &'a Path,
    /// The ring to replay.
    pub(super) ring: Option<Ring>,
    /// A ring of another broker or an earlier process. Its entries could overwrite other frames, so it is not replayed.
    foreign: Option<RingName>,
    markers: Vec<Marker>,
}

impl Journal {
    /// Returns the path of the empty file that a start leaves if the journal has lost commits. Storage never removes it.
    pub fn loss_note_path(data_dir: &Path) -> PathBuf {
        data_dir.join(LOSS_NOTE_NAME)
    }
}

impl<'a> JournalFiles<'a> {
    pub(super) fn open(
        disk: &'a dyn Disk,
        data_dir: &'a Path,
        mode: OpenMode,
    ) -> io::Result<JournalFiles<'a>> {
        let mut name = RingName::find(disk, data_dir)?;
        let markers = match name {
            // Release 0.1.4 has replayed and replaced the ring of any marker.
            Some(name) if !name.is_tagged() => Vec::new(),
            _ => marker::find_all(disk, data_dir)?,
        };
        let foreign =
            name.take_if(|name| !markers.is_empty() && markers.iter().all(|marker| marker.ring != *name));
        let ring = name.map(|name| Ring::open(disk, data_dir, name, mode)).transpose()?;
        Ok(JournalFiles { disk, data_dir, ring, foreign, markers })
    }

    /// Reads the ring. It counts as damaged if it lacks commits that a marker covers.
    pub(super) fn scan(&self) -> io::Result<ScannedRing> {
        let mut scanned = self.ring.as_ref().map(scan::scan).transpose()?.unwrap_or_default();
        let name = self.ring.as_ref().map(|ring| ring.name);
        if self.markers.iter().any(|marker| Some(marker.ring) != name || scanned.head < marker.head) {
            scanned.damage = Some(Damage::default());
        }
        Ok(scanned)
    }

    /// Returns the directories of the logs whose last records may have been in the lost commits.
    pub(super) fn affected_logs(&self, damage: &Damage) -> io::Result<Vec<PathBuf>> {
        let list = |dir: &Path| match self.disk.list(dir) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(Vec::new())
            }
            listed => listed,
        };
        let topics_dir = self.data_dir.join("topics");
        let spared = damage.spared.iter().map(|id| log_dir(&topics_dir, *id)).collect_set();

        let mut affected = Vec::new();
        for topic in list(&topics_dir)? {
            for partition in list(&topics_dir.join(&topic))? {
                let dir = topics_dir.join(&topic).join(partition);
                let names = list(&dir)?;
                let has = |wanted: &str| names.iter().any(|name| name == wanted);
                if has(manifest::FILE_NAME) && !has(checkpoint::CLEAN_MARKER_NAME) && !spared.contains(&dir) {
                    affected.push(dir);
                }
            }
        }
        Ok(affected)
    }

    /// Marks the affected logs as suspect. That is stored at once, because the ring and its marker will be replaced.
    pub(super) fn record_loss(&self, damage: &Damage) -> io::Result<()> {
        let affected = self.affected_logs(damage)?;
        if !affected.is_empty() {
            let state = if self.ring.is_some() { "damaged" } else { "missing" };
            tracing::error!(
                dir = %self.data_dir.display(), logs = affected.len(),
                "the journal is {state}: logs may lack their last acknowledged records, and fetch them again if they have other replicas"
            );
            // A full disk must not prevent the start. The note comes first, because the logs' marks can take the last blocks.
            if let Err(error) = self.write_loss_note() {
                tracing::warn!(%error, "cannot store that the journal has lost records: the status does not report it");
            }
        }
        for dir in &affected {
            Suspicion::UNCLEAN.add_if_possible(self.disk, dir);
            tracing::warn!(log = %dir.display(), "the last acknowledged records of this log may be lost with the journal");
        }

        if let Some(name) = self.foreign.map(RingName::file_name) {
            let aside = self.data_dir.join(format!("{FOREIGN_PREFIX}{name}"));
            self.disk.rename(&self.data_dir.join(name), &aside)?;
            self.disk.sync_dir(self.data_dir)?;
            tracing::warn!(file = %aside.display(), "a journal of another broker or of an earlier run is set aside");
        }
        if self.ring.is_none() {
            marker::remove_all(self.disk, self.data_dir)?;
        }
        Ok(())
    }

    fn write_loss_note(&self) -> io::Result<()> {
        match self.disk.open(&Journal::loss_note_path(self.data_dir), OpenMode::CreateNew) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => self.disk.sync_dir(self.data_dir),
        }
    }
}
