//! The releases of brokers and native clients that work together.

use semver::Version;

/// The previous release. Brokers and native clients refuse each other's hello if it names an older one.
pub const OLDEST_SUPPORTED: Version = Version::new(0, 2, 0);

/// Returns true if `version` is before [`OLDEST_SUPPORTED`]. Text that is not a version is accepted, because every old
/// release sends a valid version.
pub fn is_too_old(version: &str) -> bool {
    Version::parse(version).is_ok_and(|version| version < OLDEST_SUPPORTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert!(["0.1.0", "0.1.6", "0.1.10"].into_iter().all(is_too_old));
        assert!(!["0.2.0", "0.10.0", "1.0.0", env!("CARGO_PKG_VERSION"), ""].into_iter().any(is_too_old));
    }
}
