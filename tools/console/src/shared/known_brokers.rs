//! Remembers the cluster's brokers, so that people can sign in while the brokers at the configured addresses are down.

use std::collections::BTreeMap;
use std::sync::Mutex;

use quire_client::{Address, Broker, Profile};
use quire_protocol::sync::lock;

/// Enough to find a broker that runs.
const BROKERS_MAX: usize = 16;

/// The advertised addresses by the configured address, because the profile's file may later name another cluster.
#[derive(Default)]
pub struct KnownBrokers(Mutex<BTreeMap<String, Vec<String>>>);

impl KnownBrokers {
    pub fn store(&self, configured: &str, brokers: &[Broker]) {
        let address = |broker: &Broker| Address { host: broker.host.clone(), port: broker.port }.to_string();
        lock(&self.0).insert(configured.to_owned(), brokers.iter().take(BROKERS_MAX).map(address).collect());
    }

    /// Appends the known addresses to the profile's. The client checks their certificates before it sends a password.
    pub fn add_to(&self, profile: &Profile) -> Profile {
        let known = lock(&self.0).get(profile.address()).cloned().unwrap_or_default();
        let all = format!("{},{}", profile.address(), known.join(","));
        match Address::parse_list(&all) {
            Ok(_) if !known.is_empty() => profile.clone().at(all),
            _ => profile.clone(),
        }
    }
}
