//! Pre-faults memory before each repetition. A virtual machine returns free memory to its host after a second
//! or two, and faulting it back in makes the first gigabytes of page cache several times slower.
//!
//! A helper process touches as much memory as the repetition may need, and releases it as free memory falls,
//! so that the brokers and the page cache get recently used pages. As a separate process, it adds nothing to
//! the measured CPU time. It holds chunks of huge pages: freeing small pages would cost a tenth of a core,
//! and leave no room for the page cache's large folios.

use std::fs;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use clap::Args;
use quire_base::cgroup::Cgroup;
use quire_command::failure::{Exit, Failure, describe_io};
use quire_command::output;
use quire_storage::PrefaultedMemory;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdin, Command};

use super::machine;

const CHUNK_BYTES: u64 = 64 * 1024 * 1024;
/// Memory kept free beyond the initial free memory: as much as a repetition may allocate between two polls.
const HEADROOM_BYTES: u64 = 256 * 1024 * 1024;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The default amount to pre-fault. It is capped at 1/`MEMORY_DIVISOR` of the available memory.
const DEFAULT_BYTES: u64 = 4 * 1024 * 1024 * 1024;
const MEMORY_DIVISOR: u64 = 4;
/// A slower load does not use up the headroom in the two seconds before a virtual machine returns it to the host. That can stall
/// the machine's disk for hundreds of milliseconds, which would be reported as the brokers' latency.
const BYTES_PER_SECOND_MIN: u64 = HEADROOM_BYTES / 2;
/// The line that the helper prints once it holds the memory.
const READY_LINE: &str = "ready\n";

/// Returns the default amount to pre-fault (bytes). `bytes_per_second` is the rate of all replicas' writes, if it is fixed.
pub fn default_bytes(bytes_per_second: Option<f64>) -> u64 {
    if bytes_per_second.is_some_and(|rate| rate < BYTES_PER_SECOND_MIN as f64) {
        return 0;
    }
    machine::memory_available().map_or(0, |available| DEFAULT_BYTES.min(available / MEMORY_DIVISOR))
}

/// The process that holds memory for a repetition.
#[derive(Debug, Args)]
pub struct HoldArgs {
    /// Bytes to take into use
    #[arg(long, value_name = "BYTES")]
    bytes: u64,
}

/// A handle to the helper process. Keep it until the repetition is over.
#[derive(Debug)]
#[must_use = "the memory is given back to the host soon after this is dropped"]
pub struct WarmMemory {
    /// The child process that holds the memory; it is killed when dropped.
    _process: Child,
    /// The helper exits when this closes, which happens however this process exits.
    _stdin: ChildStdin,
}

/// Starts a helper that pre-faults `bytes` of memory, and waits until it has.
///
/// # Errors
/// If the helper does not start or cannot allocate.
pub async fn prefault_memory(bytes: u64) -> Result<WarmMemory, Failure> {
    let failed = |what: &str| {
        Failure::failed(format!("no memory was made ready: {what}"))
            .hint("make less ready with --page-cache-warm-up SIZE, or go without: --no-page-cache-warm-up")
    };
    let mut process = spawn(bytes).map_err(|error| failed(&describe_io(&error)))?;
    let stdin = process.stdin.take().expect("it is piped");
    let mut stdout = BufReader::new(process.stdout.take().expect("it is piped"));
    let mut line = String::new();
    match stdout.read_line(&mut line).await {
        Ok(_) if line == READY_LINE => Ok(WarmMemory { _process: process, _stdin: stdin }),
        _ => {
            drop(stdin);
            Err(failed(&match process.wait().await.ok().and_then(|status| status.signal()) {
                Some(signal) => {
                    format!("its process was killed by signal {signal}, probably for lack of memory")
                }
                None => "see the line above".to_owned(),
            }))
        }
    }
}

fn spawn(bytes: u64) -> io::Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["bench", "hold", "--bytes", &bytes.to_string()]);
    // With its own process group the helper does not receive Ctrl-C.
    command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn()
}

/// Runs in the helper: touches the memory, reports readiness, and frees memory on demand until stdin closes.
///
/// # Errors
/// If the memory cannot be allocated.
pub async fn hold_memory(args: &HoldArgs) -> Result<Exit, Failure> {
    // Leave a quarter for the rest of the machine.
    let bytes = args.bytes.min(machine::memory_available().map_or(u64::MAX, |available| available / 4 * 3));
    let held = tokio::task::spawn_blocking(move || allocate_and_touch(bytes)).await;
    let held = held.map_err(io::Error::other).flatten();
    let mut held = held.map_err(|error| Failure::failed(describe_io(&error)))?;
    let cgroups = Cgroup::of_process();
    let floor = memory_free(&cgroups).unwrap_or(0) + HEADROOM_BYTES;
    output::print(READY_LINE)?;
    // The thread is never joined: it ends with the process.
    thread::spawn(move || {
        while !held.is_empty() {
            match memory_free(&cgroups) {
                Some(free) if free >= floor => thread::sleep(POLL_INTERVAL),
                _ => drop(held.pop()),
            }
        }
    });
    let _ = tokio::io::stdin().read_to_end(&mut Vec::new()).await;
    Ok(Exit::Done)
}

/// Allocates and touches `bytes` of memory, in chunks.
fn allocate_and_touch(bytes: u64) -> io::Result<Vec<PrefaultedMemory>> {
    let chunk = |start: u64| PrefaultedMemory::take((bytes - start).min(CHUNK_BYTES) as usize);
    (0..bytes).step_by(CHUNK_BYTES as usize).map(chunk).collect()
}

fn memory_free(cgroups: &[Cgroup]) -> Option<u64> {
    let of_host = machine::parse_meminfo(&fs::read_to_string("/proc/meminfo").ok()?, "MemFree:")?;
    Some(cgroups.iter().map(Cgroup::free_bytes).fold(of_host, u64::min))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn held_memory_is_touched_and_chunked() {
        let held = allocate_and_touch(2 * CHUNK_BYTES + 4096).expect("there is memory");
        let lengths: Vec<_> = held.iter().map(|chunk| chunk.as_ref().len() as u64).collect();
        assert_eq!(lengths, [CHUNK_BYTES, CHUNK_BYTES, 4096]);
        let mut pages = held.iter().flat_map(|chunk| chunk.as_ref().chunks(rustix::param::page_size()));
        assert!(pages.all(|page| page[0] != 0), "a page that was not written takes no memory");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
    fn default_is_at_most_half_of_available_memory() {
        let available = machine::memory_available().expect("/proc is readable");
        for bytes_per_second in [None, Some(135e6)] {
            assert!((1..=available / 2).contains(&default_bytes(bytes_per_second)));
        }
    }

    #[test]
    fn a_slow_load_gets_no_warm_up() {
        assert_eq!(default_bytes(Some(134e6)), 0);
    }
}
