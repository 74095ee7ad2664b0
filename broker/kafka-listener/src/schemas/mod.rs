//! The schema of every supported request.

mod acls;
mod cluster;
mod descriptions;
mod groups;
mod operators;
mod quotas;
mod records;
mod share;
#[cfg(test)]
mod tests;
mod tools;
mod transactions;
mod users;

pub(super) use acls::*;
pub(super) use cluster::*;
pub(super) use descriptions::*;
pub(super) use groups::*;
pub(super) use operators::*;
pub(super) use quotas::*;
pub(super) use records::*;
pub(super) use share::*;
pub(super) use tools::*;
pub(super) use transactions::*;
pub(super) use users::*;
