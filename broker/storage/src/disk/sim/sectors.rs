//! The bytes of a simulated file. Page cache, device and forks share sectors until one of them changes.

use std::ops::Range;
use std::sync::Arc;

/// The unit that a device writes atomically (bytes).
pub(super) const SECTOR_LEN: usize = 512;

static ZEROS: [u8; SECTOR_LEN] = [0; SECTOR_LEN];

/// The content of a sector. Zeros take no memory, because logs write many to reserve space.
#[derive(Debug, Clone, Default)]
pub(super) struct Sector(Option<Arc<[u8; SECTOR_LEN]>>);

impl Sector {
    pub(super) fn bytes(&self) -> &[u8; SECTOR_LEN] {
        self.0.as_deref().unwrap_or(&ZEROS)
    }

    pub(super) fn bytes_mut(&mut self) -> &mut [u8; SECTOR_LEN] {
        Arc::make_mut(self.0.get_or_insert_with(|| Arc::new(ZEROS)))
    }

    pub(super) fn write(&mut self, within: Range<usize>, bytes: &[u8]) {
        match <&[u8; SECTOR_LEN]>::try_from(bytes) {
            Ok(whole) => self.0 = (*whole != ZEROS).then(|| Arc::new(*whole)),
            Err(_) => self.bytes_mut()[within].copy_from_slice(bytes),
        }
    }
}

/// The sectors that were written, by number.
#[derive(Debug, Clone, Default)]
pub(super) struct Sectors(Vec<Option<Sector>>);

impl Sectors {
    pub(super) fn get(&self, number: u64) -> Option<&Sector> {
        self.0.get(number as usize)?.as_ref()
    }

    /// Returns the sector for writing, which marks it as written.
    pub(super) fn entry(&mut self, number: u64) -> &mut Sector {
        let number = number as usize;
        if self.0.len() <= number {
            self.0.resize(number + 1, None);
        }
        self.0[number].get_or_insert_default()
    }

    pub(super) fn truncate(&mut self, len: u64) {
        let (last, within) = (len as usize / SECTOR_LEN, len as usize % SECTOR_LEN);
        self.0.truncate(last + 1);
        if let Some(Some(sector)) = self.0.get_mut(last) {
            sector.bytes_mut()[within..].fill(0);
        }
    }
}
