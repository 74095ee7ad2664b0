//! Detects a data directory that another broker has locked, and reports that broker's address.

use std::io;
use std::path::Path;
use std::time::Duration;

use quire_client::Profile;
use quire_command::failure::Failure;
use quire_storage::disk::{Disk, OsDisk};
use tokio::time::{Instant, sleep};

/// The file that a broker locks in its data folder.
const LOCK_FILE: &str = "lock";
/// How long to wait for a stopping broker to release the lock.
const STOP_TIME_MAX: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Fails if another broker holds the directory and a profile for that broker exists.
pub(super) async fn ensure_unlocked(data: &Path) -> Result<(), Failure> {
    let given_up = Instant::now() + STOP_TIME_MAX;
    while is_locked(data) {
        if Instant::now() < given_up {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        // Without a matching profile, the broker's own startup reports the lock.
        let Some((name, address)) = find_profile_for_dir(data) else { return Ok(()) };
        let what = format!("{} is in use by another broker, which runs at {address}", data.display());
        return Err(Failure::failed(what).hint(format!(
            "commands reach it with --profile {name}; for one more broker choose --data DIR"
        )));
    }
    Ok(())
}

fn is_locked(data: &Path) -> bool {
    let lock = data.join(LOCK_FILE);
    // Check for the file first, because locking would create it.
    lock.exists() && matches!(OsDisk.lock(&lock), Err(error) if error.kind() == io::ErrorKind::WouldBlock)
}

/// Returns the name and address of a profile that trusts the directory's certificate authority.
fn find_profile_for_dir(data: &Path) -> Option<(String, String)> {
    let authority = std::fs::read_to_string(data.join("tls/authority.pem")).ok()?;
    let names = Profile::names().ok()?.into_iter();
    let mut known = names.filter_map(|name| Some((Profile::load(Some(&name)).ok()?, name)));
    let trusts = |profile: &Profile| profile.clone().authority_pem(authority.as_str()) == *profile;
    known.find(|(profile, _)| trusts(profile)).map(|(profile, name)| (name, profile.address().to_owned()))
}
