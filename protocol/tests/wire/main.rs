//! Tests of the wire and storage encodings.

mod batches;
mod control;
mod frozen;
mod replicate;
mod streams;
mod validation;
