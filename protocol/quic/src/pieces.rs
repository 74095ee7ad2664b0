//! Cuts what is written to a stream, so that the send window moves on with each acknowledgement.
//!
//! quinn counts a chunk against the send window until its last byte is acknowledged. With a chunk as large as the window, a sender
//! would stop after each one, and wait for the peer's timer to acknowledge the last few packets.

use bytes::Bytes;
use quire_protocol::limits;

/// Longest piece (bytes).
const PIECE_BYTES: usize = limits::SEND_WINDOW_BYTES_MIN as usize / 32;

/// The same bytes in pieces that are small beside any send window, without a copy.
pub fn pieces(mut bytes: Bytes) -> impl Iterator<Item = Bytes> {
    std::iter::from_fn(move || (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(PIECE_BYTES))))
}
