//! Descriptions of topics, and plans for their changes.

pub mod growth;
pub mod partitions;
pub mod readers;
pub mod record_loss;
pub mod remains;
pub mod replicas;
pub mod settings;
pub mod trim;
pub mod undeletion;
