//! Writes bytes at any position with `O_DIRECT`, which needs whole blocks in aligned memory.
//!
//! ```text
//!   │   block   │   block   │   block   │   block   │
//!         ├head─┼──── written directly ─┼─tail─┤
//! ```
//! The head and the tail share their blocks with other writes, so they go through the page cache. No block is written both ways at once.

use std::fs::File;
use std::io::{self, IoSlice};

use super::os::write_all_at;
use super::system;

/// The most bytes in one direct write, and so in its buffer.
const BUFFER_BYTES_MAX: usize = 2 * 1024 * 1024;

/// Writes all of `slices` at `position`, and returns the position after them.
pub(super) fn write(file: &File, position: u64, slices: &[IoSlice<'_>]) -> io::Result<u64> {
    let block = rustix::param::page_size();
    let len: usize = slices.iter().map(|slice| slice.len()).sum();
    let head_len = (position.next_multiple_of(block as u64) - position) as usize;
    let middle_len = len.saturating_sub(head_len) / block * block;
    if middle_len == 0 {
        return write_all_at(file, position, slices);
    }
    let Some(direct) = system::current().reopen_for_direct_writes(file) else {
        return write_all_at(file, position, slices);
    };

    let middle = head_len..head_len + middle_len;
    write_all_at(file, position, &part(slices, 0, middle.start))?;

    let mut buffer = Vec::<u8>::with_capacity(middle_len.min(BUFFER_BYTES_MAX) + block);
    let padding = buffer.as_ptr().addr().wrapping_neg() % block;
    for start in middle.clone().step_by(BUFFER_BYTES_MAX) {
        buffer.resize(padding, 0);
        for slice in part(slices, start, middle.end.min(start + BUFFER_BYTES_MAX)) {
            buffer.extend_from_slice(&slice);
        }

        let blocks = [IoSlice::new(&buffer[padding..])];
        match write_all_at(&direct, position + start as u64, &blocks) {
            // The file system needs larger blocks.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                return write_all_at(file, position + start as u64, &part(slices, start, len));
            }
            written => written?,
        };
    }
    write_all_at(file, position + middle.end as u64, &part(slices, middle.end, len))
}

/// Returns the bytes from `start` to `end` of the slices, taken as one.
fn part<'a>(slices: &'a [IoSlice<'_>], start: usize, end: usize) -> Vec<IoSlice<'a>> {
    let mut parts = Vec::new();
    let mut position = 0;
    for slice in slices {
        let [from, to] = [start, end].map(|bound| bound.saturating_sub(position).min(slice.len()));
        if from < to {
            parts.push(IoSlice::new(&slice[from..to]));
        }
        position += slice.len();
    }
    parts
}
