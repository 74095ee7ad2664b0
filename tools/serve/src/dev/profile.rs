//! Chooses the profile that `quire dev` writes. It never replaces the profile of another broker in use.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use quire_client::{Client, Error, Profile, ProfileError, Transport};
use quire_command::choice;
use quire_command::failure::Failure;
use tokio::time::timeout;

use super::DEFAULT_PROFILE_NAME;

/// The limit on numbered names to try: `dev-2`, `dev-3` and so on.
const NAMES_TRIED: u32 = 100;
/// A listener that stays silent for this long counts as a suspended broker.
const PROBE_TIME_MAX: Duration = Duration::from_secs(2);
/// The first line of a file that `--profile ./FILE.toml` has written.
pub(super) const FILE_HEADER: &str = "# 'quire dev' replaces this file at each start.\n";

/// The broker that an existing profile points to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProfileTarget {
    /// Safe to replace: the profile is missing, or points to this broker or a stopped local one.
    Free,
    /// Another running broker on this machine.
    Running(String),
    /// A broker that is not on this machine.
    Remote(String),
}

/// Returns the profile name for the brokers at `ours`. Fails if `given` belongs to another broker in use.
pub(super) async fn profile_name(given: Option<&str>, ours: &[SocketAddr]) -> Result<String, Failure> {
    choose_name(given, async |name| profile_target(name, ours).await).await
}

/// Returns the profile file for the brokers at `ours`. Fails if the file must not be replaced.
pub(super) async fn profile_file(given: &str, ours: &[SocketAddr]) -> Result<PathBuf, Failure> {
    let path = quire_base::home::from_home(given.into());
    let path = std::path::absolute(&path).map_err(|error| Failure::file(&path, &error))?;
    if path.metadata().ok().is_none_or(|about| about.is_file() && about.len() == 0) {
        return Ok(path);
    }
    let Ok(profile) = Profile::load_file(&path) else {
        return Err(Failure::usage(format!("{given} exists and is not a profile"))
            .hint("choose another file with --profile ./FILE.toml"));
    };
    // The variable is usually set for other commands. A profile with this broker's address is from an earlier start, as in a container.
    let is_ours =
        profile.address().split(',').any(|at| at.trim_start_matches("quire://") == ours[0].to_string());
    if !is_ours && choice::profile_from_env().is_some_and(|file| file == given) {
        return Err(Failure::usage(format!("QUIRE_PROFILE names {given}, which would be replaced"))
            .hint("unset QUIRE_PROFILE for this command"));
    }
    // Any other file may hold a user's only key.
    if !std::fs::read_to_string(&path).is_ok_and(|text| text.starts_with(FILE_HEADER)) {
        return Err(Failure::usage(format!("{given} holds a profile that 'quire dev' has not written"))
            .hint("choose another file with --profile ./FILE.toml, or delete this one"));
    }
    choose_name(Some(given), async |_| classify(&profile, ours).await).await?;
    Ok(path)
}

pub(super) async fn becomes_default(name: &str, ours: &[SocketAddr]) -> Result<bool, Failure> {
    match Profile::default_name() {
        Ok(default) => Ok(default == name || profile_target(&default, ours).await == ProfileTarget::Free),
        Err(ProfileError::NoDefault { .. }) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

async fn choose_name(
    given: Option<&str>,
    target: impl AsyncFn(&str) -> ProfileTarget,
) -> Result<String, Failure> {
    let Some(name) = given else {
        let numbered = (2..NAMES_TRIED).map(|number| format!("{DEFAULT_PROFILE_NAME}-{number}"));
        for name in std::iter::once(DEFAULT_PROFILE_NAME.to_owned()).chain(numbered) {
            if target(&name).await == ProfileTarget::Free {
                return Ok(name);
            }
        }
        let last = NAMES_TRIED - 1;
        let what =
            format!("every profile from {DEFAULT_PROFILE_NAME} to {DEFAULT_PROFILE_NAME}-{last} is in use");
        return Err(Failure::failed(what).hint("choose a name with --profile NAME"));
    };
    let in_use = match target(name).await {
        ProfileTarget::Free => return Ok(name.to_owned()),
        ProfileTarget::Running(address) => format!("the broker at {address}, which runs"),
        ProfileTarget::Remote(address) => format!("{address}, which is not on this machine"),
    };
    Err(Failure::usage(format!("profile {name} leads to {in_use}"))
        .hint("choose another name with --profile NAME: it would be replaced"))
}

async fn profile_target(name: &str, ours: &[SocketAddr]) -> ProfileTarget {
    // An unreadable profile is safe to replace.
    let Ok(profile) = Profile::load(Some(name)) else { return ProfileTarget::Free };
    classify(&profile, ours).await
}

async fn classify(profile: &Profile, ours: &[SocketAddr]) -> ProfileTarget {
    classify_addresses(profile.address(), ours, async |place| reaches_broker(profile, place).await).await
}

/// Returns whether a broker of the profile's cluster has this address. A port in use proves nothing, because any program can take
/// the port of a stopped broker.
async fn reaches_broker(profile: &Profile, place: SocketAddr) -> bool {
    // Over TCP, a closed port refuses the connection at once.
    let profile = profile.clone().at(format!("quire://{place}")).transport(Transport::Tcp);
    match timeout(PROBE_TIME_MAX, Client::connect_with(profile)).await {
        Ok(Ok(client)) => {
            client.close().await;
            true
        }
        Ok(Err(error)) => matches!(error, Error::Broker { .. }),
        Err(_) => true,
    }
}

/// Determines which broker a profile's comma-separated bootstrap list points to.
async fn classify_addresses(
    addresses: &str,
    ours: &[SocketAddr],
    reaches_broker: impl AsyncFn(SocketAddr) -> bool,
) -> ProfileTarget {
    let local = |address: &str| {
        let address = address.trim();
        let place: SocketAddr = address.strip_prefix("quire://").unwrap_or(address).parse().ok()?;
        (ours.contains(&place) || place.ip().is_loopback()).then_some(place)
    };
    let Some(places) = addresses.split(',').map(local).collect::<Option<Vec<_>>>() else {
        return ProfileTarget::Remote(addresses.to_owned());
    };
    if places.contains(&ours[0]) {
        return ProfileTarget::Free;
    }

    for place in places.into_iter().filter(|place| !ours.contains(place)) {
        if reaches_broker(place).await {
            return ProfileTarget::Running(addresses.to_owned());
        }
    }
    ProfileTarget::Free
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quire_command::failure::Exit;

    use super::*;

    #[tokio::test]
    async fn a_name_that_is_free_is_taken() {
        assert_eq!(choose_name(None, async |_| ProfileTarget::Free).await, Ok("dev".to_owned()));
        assert_eq!(choose_name(Some("mine"), async |_| ProfileTarget::Free).await, Ok("mine".to_owned()));
    }

    /// `quire cluster profile` can add addresses to a local profile, which must not make it count as remote.
    #[tokio::test]
    async fn a_profile_with_several_addresses_is_judged_by_all_of_them() {
        let ours = [9440, 9441].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let target =
            async |addresses| classify_addresses(addresses, &ours, async |place| place.port() <= 9450).await;
        for free in [
            "quire://127.0.0.1:9440",
            "127.0.0.1:9450, 127.0.0.1:9440",
            "127.0.0.1:9460,[::1]:9470",
            "127.0.0.1:9441,127.0.0.1:9460",
        ] {
            assert_eq!(target(free).await, ProfileTarget::Free, "{free}");
        }
        assert_matches!(target("127.0.0.1:9460,127.0.0.1:9450").await, ProfileTarget::Running(_));
        assert_matches!(target("127.0.0.1:9440,log-2.example.org:9440").await, ProfileTarget::Remote(_));
    }

    #[tokio::test]
    async fn a_second_broker_gets_a_profile_of_its_own() {
        let running = || ProfileTarget::Running("quire://127.0.0.1:9440".to_owned());
        let target =
            async |name: &str| if ["dev", "dev-2"].contains(&name) { running() } else { ProfileTarget::Free };
        assert_eq!(choose_name(None, target).await, Ok("dev-3".to_owned()));
        assert!(choose_name(None, async |_| running()).await.is_err());
    }

    #[tokio::test]
    async fn named_profile_in_use_is_not_replaced() {
        let running = async |_: &str| ProfileTarget::Running("quire://127.0.0.1:9440".to_owned());
        assert_eq!(choose_name(Some("mine"), running).await.expect_err("it runs").exit(), Exit::Usage);
        let remote = async |_: &str| ProfileTarget::Remote("quire://far:9440".to_owned());
        let refusal = choose_name(Some("production"), remote).await.expect_err("it is another's");
        assert!(format!("{refusal:?}").contains("quire://far:9440"));
    }
}
