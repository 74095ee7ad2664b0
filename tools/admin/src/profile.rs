//! `quire profile`: manages connection profiles. It never connects to a broker or prints a key.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quire_client::{PROFILE_VARIABLE, Profile, ProfileError, Transport};
use quire_command::advice;
use quire_command::choice::{self, ClusterChoice};
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table};
use quire_command::schema::RegistrySettings;
use serde::Serialize;

use crate::question;

/// What to do with profiles.
#[derive(Debug, Subcommand)]
pub enum ProfileCommand {
    /// List the profiles, and mark the one in use
    List(JsonArg),
    /// Make a profile the default
    Use(UseArgs),
    /// Show a profile without its key, and check its syntax; 'quire ping' tries it
    Show(ShowArgs),
    /// Set the schema registry of the profile in use
    Registry(RegistryArgs),
    /// Delete a profile with its key
    Remove(RemoveArgs),
}

/// The new default.
#[derive(Debug, Args)]
pub struct UseArgs {
    /// A profile's name; or a file (./billing.toml), which is copied to the profiles under its name
    name: String,
}

/// A profile to show.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// A profile's name or file [default: the profile in use]
    name: Option<String>,
    #[command(flatten)]
    output: JsonArg,
}

/// A profile's schema registry.
#[derive(Debug, Args)]
#[command(after_help = "\
The settings go into NAME.registry, beside the profile. Secrets stay in their own files.

The environment variable QUIRE_SCHEMA_REGISTRY overrides the address. The others add _USER, _PASSWORD, _PASSWORD_FILE,
_TOKEN, _TOKEN_FILE, _AUTHORITY, _CERTIFICATE or _KEY to that name.

Examples:
  quire profile registry http://localhost:8081
  quire profile registry https://example.com --user ann --password-file secret")]
pub struct RegistryArgs {
    #[command(flatten)]
    settings: RegistrySettings,
    /// Remove the registry from the profile
    #[arg(long, conflicts_with = "RegistrySettings")]
    remove: bool,
}

/// A profile to delete.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// The profile's name
    name: String,
    /// Do not ask; required without a terminal
    #[arg(short, long)]
    yes: bool,
}

#[derive(Serialize)]
struct Summary {
    name: String,
    file: Option<PathBuf>,
    address: Option<String>,
    transport: Option<&'static str>,
    has_certificate: Option<bool>,
    schema_registry: Option<String>,
    is_default: bool,
    is_in_use: bool,
    error: Option<String>,
}

/// Runs the command.
///
/// # Errors
/// If the profile is missing or broken, or a file cannot be written.
pub fn run(choice: &ClusterChoice, command: &ProfileCommand) -> Result<Exit, Failure> {
    match command {
        ProfileCommand::List(args) => list(choice, args.json),
        ProfileCommand::Use(args) => make_default(&args.name),
        ProfileCommand::Show(args) => show(choice, args),
        ProfileCommand::Registry(args) => set_registry(choice, args),
        ProfileCommand::Remove(args) => remove(args),
    }?;
    Ok(Exit::Done)
}

fn list(choice: &ClusterChoice, json: bool) -> Result<(), Failure> {
    let all: Vec<_> =
        Profile::names()?.iter().map(|name| summarize(choice, name, &load_checked(name))).collect();
    if json {
        return all.iter().try_for_each(output::print_json);
    }
    if all.is_empty() {
        output::note(&format!(
            "no profiles yet   next: quire dev   or: {}",
            advice!("profile use ./FILE.toml")
        ));
        return Ok(());
    }
    let mut table =
        Table::new(&[("PROFILE", Align::Left), ("STATUS", Align::Left), ("ADDRESS", Align::Left)]);
    for one in &all {
        let address = one
            .address
            .clone()
            .unwrap_or_else(|| format!("! broken: {}", advice!("profile show {}", one.name)));
        table.row(vec![one.name.clone(), usage_label(one).to_owned(), address]);
    }
    output::print(&table.render(Palette::stdout()))
}

fn show(choice: &ClusterChoice, args: &ShowArgs) -> Result<(), Failure> {
    let name = args.name.clone().map_or_else(|| choice.name(), Ok)?;
    let profile = load_checked(&name)?;
    let registry = load_registry(&profile)?.and_then(|settings| settings.url);
    let shown = summarize(choice, &name, &Ok(profile.clone()));
    if args.output.json {
        return output::print_json(&shown);
    }
    output::print(&format!(
        "profile   {name}\nstatus    {}\nfile      {}\naddress   {}\ntransport {}\nidentity  {}\n{}",
        usage_label(&shown),
        shown.file.unwrap_or_default().display(),
        profile.address(),
        transport_name(&profile),
        if profile.has_identity() { "certificate and key" } else { "anonymous" },
        registry.map(|url| format!("registry  {url}\n")).unwrap_or_default(),
    ))
}

fn make_default(chosen: &str) -> Result<(), Failure> {
    let profile = load_checked(chosen)?;
    let stem = profile.file().and_then(|file| file.file_stem()?.to_str());
    let name = stem.unwrap_or(chosen);
    match Profile::load(Some(name)) {
        Ok(existing) if existing == profile => {}
        Err(ProfileError::Missing { .. }) => {
            let registry = load_registry(&profile)?;
            registry.iter().try_for_each(RegistrySettings::check)?;
            let copy = profile.save_as(name)?;
            registry.map_or(Ok(()), |settings| settings.save(&copy))?;
            output::note(&format!("copied to {}", copy.display()))
        }
        Err(error @ (ProfileError::Name(_) | ProfileError::NoConfigFolder)) => return Err(error.into()),
        _ => {
            return Err(Failure::failed(format!("a different profile \"{name}\" exists already"))
                .hint(format!("rename the file, or first: {}", advice!("profile remove {}", name))));
        }
    }
    Profile::make_default(name)?;
    output::note(&format!("profile {name} ({}) is the default", profile.address()));
    if choice::profile_from_env().is_some_and(|other| other != name) {
        output::note(&format!(
            "{PROFILE_VARIABLE} overrides the default in this shell: unset {PROFILE_VARIABLE}"
        ));
    }
    Ok(())
}

fn remove(args: &RemoveArgs) -> Result<(), Failure> {
    let name = &args.name;
    if !args.yes && Profile::path(name)?.exists() {
        let prompt = format!("Delete profile \"{name}\" with its key?");
        question::require_confirmation(&prompt, "nothing deleted")?;
    }
    let was_default = is_default(name);
    Profile::remove(name)?;
    remove_registry(&Profile::path(name)?)?;
    output::note(&format!("profile {name} deleted"));
    if was_default {
        output::note(&format!("no profile is the default now   next: {}", advice!("profile use NAME")));
    }
    Ok(())
}

fn set_registry(choice: &ClusterChoice, args: &RegistryArgs) -> Result<(), Failure> {
    let name = choice.name()?;
    choice.load()?;
    let file =
        choice.file().ok_or_else(|| Failure::usage(format!("profile {name} is not a regular file")))?;
    match &args.settings.url {
        Some(url) => {
            args.settings.check()?;
            args.settings.clone().save(&file)?;
            output::note(&format!("profile {name} decodes records with the registry at {url}"));
        }
        None if args.remove => {
            remove_registry(&file)?;
            output::note(&format!("profile {name} has no schema registry"));
        }
        None => {
            return Err(Failure::usage("give the registry's address, or --remove")
                .hint(format!("see the current one: {}", advice!("profile show"))));
        }
    }
    Ok(())
}

fn load_registry(profile: &Profile) -> Result<Option<RegistrySettings>, Failure> {
    profile.file().map_or(Ok(None), RegistrySettings::load)
}

fn remove_registry(profile_file: &Path) -> Result<(), Failure> {
    let file = RegistrySettings::file_beside(profile_file);
    match std::fs::remove_file(&file) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Failure::folder(&file, &error)),
        _ => Ok(()),
    }
}

fn load_checked(chosen: &str) -> Result<Profile, ProfileError> {
    let profile = Profile::load_name_or_file(chosen)?;
    profile.check().map(|()| profile)
}

fn is_default(name: &str) -> bool {
    Profile::default_name().is_ok_and(|default| default == name)
}

fn summarize(choice: &ClusterChoice, name: &str, loaded: &Result<Profile, ProfileError>) -> Summary {
    let profile = loaded.as_ref().ok();
    Summary {
        name: name.to_owned(),
        file: profile.and_then(Profile::file).map(PathBuf::from).or_else(|| Profile::path(name).ok()),
        address: profile.map(|profile| profile.address().to_owned()),
        transport: profile.map(transport_name),
        has_certificate: profile.map(Profile::has_identity),
        schema_registry: profile.and_then(|profile| load_registry(profile).ok()??.url),
        is_default: is_default(name),
        is_in_use: choice.name().is_ok_and(|used| used == name),
        error: loaded.as_ref().err().map(ToString::to_string),
    }
}

fn transport_name(profile: &Profile) -> &'static str {
    profile.required_transport().map_or("auto", Transport::name)
}

fn usage_label(profile: &Summary) -> &'static str {
    match (profile.is_in_use, profile.is_default) {
        (true, true) => "in use, default",
        (true, false) => "in use",
        (false, true) => "default",
        (false, false) => "-",
    }
}
