//! Memory that is in use until it is dropped, and that the page cache can have the moment after. An allocator would not promise that.

use std::io;

use memmap2::{Advice, MmapMut};

/// Anonymous memory of which every page was written, in huge pages where the kernel has them.
#[derive(Debug)]
pub struct HeldMemory(MmapMut);

impl HeldMemory {
    /// Takes so many bytes into use.
    ///
    /// # Errors
    /// If the kernel has none.
    pub fn take(bytes: usize) -> io::Result<HeldMemory> {
        let mut map = MmapMut::map_anon(bytes)?;
        // A kernel without huge pages refuses, and gives small ones.
        let _ = map.advise(Advice::HugePage);
        map.iter_mut().step_by(rustix::param::page_size()).for_each(|byte| *byte = 1);
        Ok(HeldMemory(map))
    }
}

impl AsRef<[u8]> for HeldMemory {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
