//! Joining a cluster, through the client port: [`client`] is the joiner's side, and [`admit`] the cluster's.
//!
//! ```text
//! joiner                                                broker of the cluster
//!   │  TLS, the joiner without a certificate; it checks the     │
//!   │  authority at the end of the chain against its token      │
//!   │──────────── secret, public keys, names ──────────────────►│  redeems the secret: a broker id
//!   │◄─── id, authority, certificates, peer addresses ──────────│  signs
//! ```
//! A token yields one broker id. A retry with the same key gets the same response, so a lost response or a crash is harmless.
//!
//! Brokers with a list of [`members`] need no token: both sides prove a shared secret.

pub mod administrator;
pub mod admit;
pub mod client;
pub(crate) mod members;
pub(super) mod store;
#[cfg(test)]
mod tests;
