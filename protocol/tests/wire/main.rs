//! Everything that crosses the network or the disk, encoded and decoded.

mod batches;
mod control;
mod frozen;
mod replicate;
mod streams;
mod validation;
