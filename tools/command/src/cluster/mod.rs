//! Verdicts and plans about a cluster, shared by `quire cluster` and the console.

pub mod verdict;
