//! A pool of workers that runs a handler for the records of a group.

mod dead_letter;

pub use dead_letter::DeadLetter;
