//! Conditional appends: a batch is appended only if its partition or its key is still at the expected offset.

mod error;
pub mod machine;

pub use error::SendIfError;
