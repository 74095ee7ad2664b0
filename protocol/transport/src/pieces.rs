//! Splits stream writes, so that the send window advances with each acknowledgement.
//!
//! quinn counts a chunk against the send window until its last byte is acknowledged. With chunks as large as
//! the window, a sender would stall after each until the peer's delayed acknowledgement of its end.

use bytes::Bytes;
use quire_protocol::limits;

/// The most bytes passed to quinn in one stream write.
const PIECE_BYTES: usize = limits::SEND_WINDOW_BYTES_MIN as usize / 32;

/// Up to this many bytes are better copied behind their message than sent as a chunk of their own: h2 makes a frame of each chunk, and
/// quinn searches its list of chunks for each packet.
pub const COPIED_BYTES_MAX: usize = 4096;

/// Splits the bytes, without copying, into pieces much smaller than any send window.
pub fn pieces(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(PIECE_BYTES))))
}
