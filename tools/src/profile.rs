//! `quire profile`: manages connection profiles. It never connects to a broker or prints a key.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use quire_client::{PROFILE_VARIABLE, Profile, ProfileError, Transport};
use quire_command::choice::{self, ClusterChoice};
use quire_command::failure::{Exit, Failure};
use quire_command::flags::JsonArg;
use quire_command::output::{self, Align, Palette, Table};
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
        output::note("no profiles yet   next: quire dev   or: quire profile use ./FILE.toml");
        return Ok(());
    }
    let mut table =
        Table::new(&[("PROFILE", Align::Left), ("STATUS", Align::Left), ("ADDRESS", Align::Left)]);
    for one in &all {
        let address =
            one.address.clone().unwrap_or_else(|| format!("! broken: quire profile show {}", one.name));
        table.row(vec![one.name.clone(), usage_label(one).to_owned(), address]);
    }
    output::print(&table.render(Palette::stdout()))
}

fn show(choice: &ClusterChoice, args: &ShowArgs) -> Result<(), Failure> {
    let name = args.name.clone().map_or_else(|| choice.name(), Ok)?;
    let profile = load_checked(&name)?;
    let shown = summarize(choice, &name, &Ok(profile.clone()));
    if args.output.json {
        return output::print_json(&shown);
    }
    output::print(&format!(
        "profile   {name}\nstatus    {}\nfile      {}\naddress   {}\ntransport {}\nidentity  {}\n",
        usage_label(&shown),
        shown.file.unwrap_or_default().display(),
        profile.address(),
        transport_name(&profile),
        if profile.has_identity() { "certificate and key" } else { "anonymous" },
    ))
}

fn make_default(chosen: &str) -> Result<(), Failure> {
    let profile = load_checked(chosen)?;
    let stem = profile.file().and_then(|file| file.file_stem()?.to_str());
    let name = stem.unwrap_or(chosen);
    match Profile::load(Some(name)) {
        Ok(existing) if existing == profile => {}
        Err(ProfileError::Missing { .. }) => {
            output::note(&format!("copied to {}", profile.save_as(name)?.display()))
        }
        Err(error @ (ProfileError::Name(_) | ProfileError::NoConfigFolder)) => return Err(error.into()),
        _ => {
            return Err(Failure::failed(format!("a different profile \"{name}\" exists already"))
                .hint(format!("rename the file, or first: quire profile remove {name}")));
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
    output::note(&format!("profile {name} deleted"));
    if was_default {
        output::note("no profile is the default now   next: quire profile use NAME");
    }
    Ok(())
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
