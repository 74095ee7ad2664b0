//! Chooses the profile that `quire dev` writes. It never replaces the profile of another broker in use.

use std::net::SocketAddr;
use std::path::PathBuf;

use quire_client::{Profile, ProfileError};
use quire_command::choice;
use quire_command::failure::Failure;

use super::DEFAULT_PROFILE_NAME;
use super::addresses::is_free_udp;

/// The limit on numbered names to try: `dev-2`, `dev-3` and so on.
const NAMES_TRIED: u32 = 100;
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

/// Returns the profile name for the broker at `ours`. Fails if `given` belongs to another broker in use.
pub(super) fn profile_name(given: Option<&str>, ours: SocketAddr) -> Result<String, Failure> {
    choose_name(given, |name| profile_target(name, ours))
}

/// Returns the profile file for the broker at `ours`. Fails if the file must not be replaced.
pub(super) fn profile_file(given: &str, ours: SocketAddr) -> Result<PathBuf, Failure> {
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
        profile.address().split(',').any(|at| at.trim_start_matches("quire://") == ours.to_string());
    if !is_ours && choice::profile_from_env().is_some_and(|file| file == given) {
        return Err(Failure::usage(format!("QUIRE_PROFILE names {given}, which would be replaced"))
            .hint("unset QUIRE_PROFILE for this command"));
    }
    // Any other file may hold a user's only key.
    if !std::fs::read_to_string(&path).is_ok_and(|text| text.starts_with(FILE_HEADER)) {
        return Err(Failure::usage(format!("{given} holds a profile that 'quire dev' has not written"))
            .hint("choose another file with --profile ./FILE.toml, or delete this one"));
    }
    choose_name(Some(given), |_| {
        classify_addresses(profile.address(), ours, |place| is_free_udp(place).is_ok())
    })?;
    Ok(path)
}

pub(super) fn becomes_default(name: &str, ours: SocketAddr) -> Result<bool, Failure> {
    match Profile::default_name() {
        Ok(default) => Ok(default == name || profile_target(&default, ours) == ProfileTarget::Free),
        Err(ProfileError::NoDefault { .. }) => Ok(true),
        Err(error) => Err(error.into()),
    }
}

fn choose_name(given: Option<&str>, target: impl Fn(&str) -> ProfileTarget) -> Result<String, Failure> {
    let Some(name) = given else {
        let numbered = (2..NAMES_TRIED).map(|number| format!("{DEFAULT_PROFILE_NAME}-{number}"));
        let mut names = std::iter::once(DEFAULT_PROFILE_NAME.to_owned()).chain(numbered);
        return names.find(|name| target(name) == ProfileTarget::Free).ok_or_else(|| {
            Failure::failed(format!(
                "every profile from {DEFAULT_PROFILE_NAME} to {DEFAULT_PROFILE_NAME}-{} is in use",
                NAMES_TRIED - 1
            ))
            .hint("choose a name with --profile NAME")
        });
    };
    let in_use = match target(name) {
        ProfileTarget::Free => return Ok(name.to_owned()),
        ProfileTarget::Running(address) => format!("the broker at {address}, which runs"),
        ProfileTarget::Remote(address) => format!("{address}, which is not on this machine"),
    };
    Err(Failure::usage(format!("profile {name} leads to {in_use}"))
        .hint("choose another name with --profile NAME: it would be replaced"))
}

fn profile_target(name: &str, ours: SocketAddr) -> ProfileTarget {
    // An unreadable profile is safe to replace.
    let Ok(profile) = Profile::load(Some(name)) else { return ProfileTarget::Free };
    classify_addresses(profile.address(), ours, |place| is_free_udp(place).is_ok())
}

/// Determines which broker a profile's comma-separated bootstrap list points to.
fn classify_addresses(
    addresses: &str,
    ours: SocketAddr,
    is_free: impl Fn(SocketAddr) -> bool,
) -> ProfileTarget {
    let local = |address: &str| {
        let address = address.trim();
        let place: SocketAddr = address.strip_prefix("quire://").unwrap_or(address).parse().ok()?;
        (place == ours || place.ip().is_loopback()).then_some(place)
    };
    match addresses.split(',').map(local).collect::<Option<Vec<_>>>() {
        None => ProfileTarget::Remote(addresses.to_owned()),
        Some(places) if places.contains(&ours) || places.iter().copied().all(is_free) => ProfileTarget::Free,
        Some(_) => ProfileTarget::Running(addresses.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use quire_command::failure::Exit;

    use super::*;

    #[test]
    fn a_name_that_is_free_is_taken() {
        assert_eq!(choose_name(None, |_| ProfileTarget::Free), Ok("dev".to_owned()));
        assert_eq!(choose_name(Some("mine"), |_| ProfileTarget::Free), Ok("mine".to_owned()));
    }

    /// `quire cluster profile` can add addresses to a local profile, which must not make it count as remote.
    #[test]
    fn a_profile_with_several_addresses_is_judged_by_all_of_them() {
        let ours = SocketAddr::from(([127, 0, 0, 1], 9440));
        let target = |addresses| classify_addresses(addresses, ours, |place| place.port() > 9450);
        for free in ["quire://127.0.0.1:9440", "127.0.0.1:9450, 127.0.0.1:9440", "127.0.0.1:9460,[::1]:9470"]
        {
            assert_eq!(target(free), ProfileTarget::Free, "{free}");
        }
        assert!(matches!(target("127.0.0.1:9460,127.0.0.1:9450"), ProfileTarget::Running(_)));
        assert!(matches!(target("127.0.0.1:9440,log-2.example.org:9440"), ProfileTarget::Remote(_)));
    }

    #[test]
    fn a_second_broker_gets_a_profile_of_its_own() {
        let running = |name: &str| match name {
            "dev" | "dev-2" => ProfileTarget::Running("quire://127.0.0.1:9440".to_owned()),
            _ => ProfileTarget::Free,
        };
        assert_eq!(choose_name(None, running), Ok("dev-3".to_owned()));
        assert!(choose_name(None, |_| ProfileTarget::Running(String::new())).is_err());
    }

    #[test]
    fn named_profile_in_use_is_not_replaced() {
        let running =
            choose_name(Some("mine"), |_| ProfileTarget::Running("quire://127.0.0.1:9440".to_owned()));
        assert_eq!(running.expect_err("it runs").exit(), Exit::Usage);
        let elsewhere =
            choose_name(Some("production"), |_| ProfileTarget::Remote("quire://far:9440".to_owned()));
        assert!(format!("{:?}", elsewhere.expect_err("it is another's")).contains("quire://far:9440"));
    }
}
