//! The schema of every supported request.

mod cluster;
mod groups;
mod operators;
mod records;
#[cfg(test)]
mod tests;
mod tools;

pub(super) use cluster::*;
pub(super) use groups::*;
pub(super) use operators::*;
pub(super) use records::*;
pub(super) use tools::*;
