//! Random bytes from the operating system.

use rustls::crypto::aws_lc_rs;

/// Returns `N` cryptographically secure random bytes.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    let filled = aws_lc_rs::default_provider().secure_random.fill(&mut bytes);
    filled.expect("the operating system has randomness");
    bytes
}
