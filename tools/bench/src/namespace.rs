//! `--mtu`: the benchmark runs again in a network namespace of its own, whose loopback has that MTU.
//!
//! `unshare` and `ip` set the namespace up, because a process with several threads cannot enter a user namespace.

use std::env;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::process::Command;

use quire_command::failure::{Failure, describe_io};

/// Set in the namespace. The name does not start with `QUIRE_`, because brokers read such variables as options.
const INSIDE_VARIABLE: &str = "IN_QUIRE_BENCH_NAMESPACE";
/// The flags of `unshare`, in the order tried. Root uses no user namespace, because it would lose access to other users' files.
const UNSHARE_FLAGS: [&[&str]; 2] = [&["--net"], &["--user", "--map-root-user", "--net"]];
/// Takes the MTU, and then the command to run.
const SETUP_SCRIPT: &str = r#"ip link set lo up mtu "$1" && shift && exec "$@""#;

/// Replaces this process with the same command in a new namespace. Returns `Ok` if the process runs there already.
///
/// # Errors
/// If the system is not Linux, lacks `unshare` or `ip`, or does not let this user create a namespace.
pub fn enter(mtu: u32) -> Result<(), Failure> {
    if env::var_os(INSIDE_VARIABLE).is_some() {
        return Ok(());
    }
    if !cfg!(target_os = "linux") {
        return Err(Failure::usage("--mtu needs Linux's network namespaces")
            .hint("to measure a real network, run the brokers on other machines and use --cluster"));
    }
    let failure = |why: String| {
        Failure::failed(format!("cannot create a network namespace for --mtu: {why}"))
            .hint("it needs the programs unshare (util-linux) and ip (iproute2), and either root or unprivileged user namespaces")
            .hint("in a container it needs the capabilities SYS_ADMIN and NET_ADMIN")
    };
    let flags = permitted_flags(mtu).map_err(failure)?;
    let binary = env::current_exe().map_err(|error| failure(describe_io(&error)))?;
    let error = unshare(flags, mtu).arg(binary).args(env::args_os().skip(1)).exec();
    Err(failure(describe_io(&error)))
}

/// Returns `PATH`, followed by the folders in which some distributions keep `ip`.
pub(crate) fn search_path() -> OsString {
    let mut path =
        env::var_os("PATH").filter(|path| !path.is_empty()).unwrap_or_else(|| "/usr/bin:/bin".into());
    path.push(":/usr/sbin:/sbin");
    path
}

/// Returns the first flags with which a trial succeeds, or the last trial's error.
fn permitted_flags(mtu: u32) -> Result<&'static [&'static str], String> {
    let mut why = String::new();
    for flags in UNSHARE_FLAGS {
        let trial = unshare(flags, mtu).arg("true").output();
        let trial = trial.map_err(|error| format!("unshare: {}", describe_io(&error)))?;
        if trial.status.success() {
            return Ok(flags);
        }
        why = match String::from_utf8_lossy(&trial.stderr).trim() {
            "" => format!("unshare: {}", trial.status),
            message => message.to_owned(),
        };
    }
    Err(why)
}

fn unshare(flags: &[&str], mtu: u32) -> Command {
    let mut command = Command::new("unshare");
    command.args(flags).args(["/bin/sh", "-c", SETUP_SCRIPT, "sh"]).arg(mtu.to_string());
    command.env("PATH", search_path()).env(INSIDE_VARIABLE, "1");
    command
}
