//! Selects the profile: `--profile`, else `QUIRE_PROFILE`, else the default. `--broker` sets its addresses, and `--transport`
//! its transport.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use quire_client::{Address, PROFILE_VARIABLE, Profile, ProfileError, Transport};

use crate::advice;
use crate::output::shell_option;

/// The heading of the options that every command takes.
pub const GLOBAL_HEADING: &str = "Global options";
/// The prefix of the line that [`ClusterChoice::profile_hint`] returns.
pub const IN_USE_PREFIX: &str = "profile in use:";
const TRANSPORT_VARIABLE: &str = "QUIRE_TRANSPORT";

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
    /// Connect only over TCP or only over QUIC (UDP); auto uses the first that works [default: the environment variable
    /// QUIRE_TRANSPORT, else the profile's, else auto]
    #[arg(long, global = true, value_name = "TRANSPORT", ignore_case = true, help_heading = GLOBAL_HEADING)]
    pub transport: Option<TransportChoice>,
}

/// A value of `--transport`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
// Comments on the variants would turn every command's help into the long form.
pub enum TransportChoice {
    Auto,
    Tcp,
    Quic,
}

impl TransportChoice {
    /// Returns the value of `QUIRE_TRANSPORT` unless it is unset or empty.
    ///
    /// # Errors
    /// If the value names no transport.
    pub fn from_env() -> Result<Option<TransportChoice>, String> {
        let value = std::env::var_os(TRANSPORT_VARIABLE).filter(|value| !value.is_empty());
        let parsed = value.map(|value| TransportChoice::from_str(&value.to_string_lossy(), true));
        parsed.transpose().map_err(|_| format!("{TRANSPORT_VARIABLE} must be auto, tcp or quic"))
    }

    /// Returns the value as the flag takes it.
    pub fn name(self) -> &'static str {
        self.required().map_or("auto", Transport::name)
    }

    fn required(self) -> Option<Transport> {
        match self {
            TransportChoice::Auto => None,
            TransportChoice::Tcp => Some(Transport::Tcp),
            TransportChoice::Quic => Some(Transport::Quic),
        }
    }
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

    /// Returns the file of the profile in use, unless it is missing or a pipe.
    pub fn file(&self) -> Option<PathBuf> {
        let name = self.name().ok()?;
        let file = if is_profile_file(&name) {
            quire_base::home::from_home(name.into())
        } else {
            Profile::path(&name).ok()?
        };
        file.is_file().then_some(file)
    }

    /// Returns the flag that selected a cluster. Ignores the environment, which other commands share.
    pub fn flag(&self) -> Option<&'static str> {
        self.profile.as_ref().map(|_| "--profile").or(self.broker_address.as_ref().map(|_| "--broker"))
    }

    /// Returns the flags that repeat this choice. They name the environment's profile too, which may be set for one command only.
    pub fn shell_flags(&self) -> String {
        let profile = self.explicit_profile().map(|name| shell_option("--profile", &name));
        let broker = self.broker_address.as_ref().map(|address| shell_option("--broker", address));
        let transport = self.transport.map(|transport| shell_option("--transport", transport.name()));
        Vec::from_iter([profile, broker, transport].into_iter().flatten()).join(" ")
    }

    /// Loads the profile, with the addresses of `--broker` and the transport of `--transport`.
    ///
    /// # Errors
    /// If there is no such profile, or its file is not one.
    pub fn load(&self) -> Result<Profile, ProfileError> {
        let profile = self.with_transport(Profile::load_name_or_file(&self.name()?)?);
        Ok(match &self.broker_address {
            Some(address) => profile.at(address),
            None => profile,
        })
    }

    /// Returns the transport that `--transport` insists on.
    pub fn transport(&self) -> Option<Transport> {
        self.transport.and_then(TransportChoice::required)
    }

    /// Replaces the profile's transport if `--transport` is given.
    pub fn with_transport(&self, profile: Profile) -> Profile {
        match self.transport {
            Some(choice) => profile.transport(choice.required()),
            None => profile,
        }
    }

    /// Returns an error hint that names the profile in use and how to choose another.
    pub fn profile_hint(&self) -> String {
        let name = self.name().unwrap_or_default();
        let (chosen_by, change) = match (&self.profile, profile_from_env()) {
            (Some(_), _) => {
                ("named on the command line", format!("see the others: {}", advice!("profile list")))
            }
            (None, Some(_)) => ("named by QUIRE_PROFILE", "choose another: --profile NAME".to_owned()),
            (None, None) => ("the default", format!("choose another: {}", advice!("profile use NAME"))),
        };
        format!("{IN_USE_PREFIX} {name} ({chosen_by}); {change}")
    }
}

/// Returns `QUIRE_PROFILE` unless it is unset or empty.
pub fn profile_from_env() -> Option<String> {
    std::env::var(PROFILE_VARIABLE).ok().filter(|name| !name.is_empty())
}

/// Gives a profile the transport of the one in `file`, which it is about to replace. Only users add that field.
pub fn with_stored_transport(profile: Profile, file: &Path) -> Profile {
    // Reading a pipe would block.
    let stored = file.is_file().then(|| Profile::load_file(file).ok()).flatten();
    profile.transport(stored.and_then(|stored| stored.required_transport()))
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
    match std::path::absolute(quire_base::home::from_home(given.into())) {
        Ok(path) if is_profile_file(given) => path.display().to_string(),
        _ => given.to_owned(),
    }
}
