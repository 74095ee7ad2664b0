//! Selects the profile: `--profile`, else `QUIRE_PROFILE`, else the default. `--broker` sets its addresses.

use clap::Args;
use quire_client::{Address, PROFILE_VARIABLE, Profile, ProfileError};

/// The heading of the options that every command takes.
pub const GLOBAL_HEADING: &str = "Global options";
/// The prefix of the line that [`ClusterChoice::profile_hint`] returns.
pub const IN_USE_PREFIX: &str = "profile in use:";

/// The cluster that the user chose.
#[derive(Debug, Clone, Default, Args)]
pub struct ClusterChoice {
    /// The cluster to use: a profile's name, or its file (./billing.toml) [default: the environment variable QUIRE_PROFILE, else
    /// the default of 'quire profile list']
    #[arg(long, global = true, value_name = "NAME", help_heading = GLOBAL_HEADING)]
    pub profile: Option<String>,
    /// Connect here instead of to the profile's addresses, with the profile's certificates
    #[arg(long = "broker", global = true, value_name = "HOST:PORT", value_parser = parse_addresses, help_heading = GLOBAL_HEADING)]
    #[arg(aliases = ["bootstrap-server", "bootstrap-servers", "broker-list"])]
    pub broker_address: Option<String>,
}

impl ClusterChoice {
    /// Returns the profile named by the flag or the environment.
    pub fn explicit_profile(&self) -> Option<String> {
        self.profile.clone().or_else(profile_from_env)
    }

    /// Returns the name or file of the profile in use.
    ///
    /// # Errors
    /// If no profile is named and there is no default.
    pub fn name(&self) -> Result<String, ProfileError> {
        self.explicit_profile().map_or_else(Profile::default_name, Ok)
    }

    /// Returns the flag that selected a cluster. Ignores the environment, which other commands share.
    pub fn flag(&self) -> Option<&'static str> {
        self.profile.as_ref().map(|_| "--profile").or(self.broker_address.as_ref().map(|_| "--broker"))
    }

    /// Loads the profile, with the addresses of `--broker`.
    ///
    /// # Errors
    /// If there is no such profile, or its file is not one.
    pub fn load(&self) -> Result<Profile, ProfileError> {
        let profile = Profile::load_name_or_file(&self.name()?)?;
        Ok(match &self.broker_address {
            Some(address) => profile.at(address),
            None => profile,
        })
    }

    /// Returns an error hint that names the profile in use and how to choose another.
    pub fn profile_hint(&self) -> String {
        let name = self.name().unwrap_or_default();
        let (chosen_by, change) = match (&self.profile, profile_from_env()) {
            (Some(_), _) => ("named on the command line", "see the others: quire profile list"),
            (None, Some(_)) => ("named by QUIRE_PROFILE", "choose another: --profile NAME"),
            (None, None) => ("the default", "choose another: quire profile use NAME"),
        };
        format!("{IN_USE_PREFIX} {name} ({chosen_by}); {change}")
    }
}

/// Returns `QUIRE_PROFILE` unless it is unset or empty.
pub fn profile_from_env() -> Option<String> {
    std::env::var(PROFILE_VARIABLE).ok().filter(|name| !name.is_empty())
}

fn parse_addresses(text: &str) -> Result<String, String> {
    // The resolver would parse a broker id as an IPv4 address.
    if text.split(',').any(|part| part.trim().parse::<u32>().is_ok()) {
        return Err("write host and port, e.g. 127.0.0.1:9440".into());
    }
    let addresses = Address::parse_list(text).map_err(|error| error.to_string())?;
    Ok(format!("quire://{}", addresses.iter().map(Address::to_string).collect::<Vec<_>>().join(",")))
}

/// Whether `--profile` names a file, by the rule of [`Profile::load_name_or_file`].
pub fn is_profile_file(given: &str) -> bool {
    let is_name = Profile::path(given).is_ok_and(|path| path.exists());
    // Errors echo a path, so a profile's contents must not be treated as one.
    let is_contents = given.contains('\n') || given.contains("-----BEGIN");
    !is_name && !is_contents && (given.contains(std::path::is_separator) || given.ends_with(".toml"))
}

/// Returns a value for `--profile` that does not depend on the working directory.
pub fn name_in_any_directory(given: &str) -> String {
    match std::path::absolute(quire_broker::config::from_home(given.into())) {
        Ok(path) if is_profile_file(given) => path.display().to_string(),
        _ => given.to_owned(),
    }
}
