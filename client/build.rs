//! Builds nothing. The feature `shared-test-build` needs a build dependency, and cargo warns of one that no build script names.

#[cfg(feature = "shared-test-build")]
use syn as _;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}
