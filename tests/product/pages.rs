//! Runs the commands of each documentation page in order, in a fresh home directory, and checks their output.
//!
//! Each `sh` block is one script; a `text` block directly after it is the expected end of its stdout. A block
//! with a single `quire dev` or `quire broker` command runs in the background until the next such block, or
//! `<!-- test: stop -->`. `cargo` is a stub that runs the binary under test.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use quire_test_support::reserve_address;
use quire_tests::process::quire_binary;
use quire_tests::repository::repo_root;

const READY_TIME_MAX: Duration = Duration::from_secs(60);
const BLOCK_SECONDS_MAX: &str = "300";
/// The prefix of the addresses whose ports are replaced by free ones.
const LOOPBACK_PREFIX: &str = "127.0.0.1:";
const DEFAULT_PORT: &str = "9440";
const STOP_MARKER: &str = "<!-- test: stop -->";

const FAKE_CARGO_SCRIPT: &str = r#"#!/usr/bin/env bash
case "$*" in
    "run -- "*) shift 2; exec quire "$@" ;;
    "test --workspace") ;; # this test is a part of it
    "install --path tools --locked") test -f "$REPOSITORY/tools/Cargo.toml" ;;
    *) echo "tests/product/pages.rs does not know: cargo $*" >&2; exit 1 ;;
esac
"#;

#[derive(Debug, PartialEq)]
enum Step {
    Run { line: usize, script: String, prints: Option<String> },
    Background { line: usize, command: String },
    Stop,
}

fn parse_steps(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut lines = page.lines().enumerate();
    let mut last_block_end = 0;
    while let Some((number, line)) = lines.next() {
        if line == STOP_MARKER {
            steps.push(Step::Stop);
        }
        let Some(language) = line.strip_prefix("```") else { continue };
        let body: Vec<_> = lines.by_ref().map(|(_, line)| line).take_while(|line| *line != "```").collect();
        let follows = number == last_block_end && number > 0;
        last_block_end = number + body.len() + 2;
        let body = body.join("\n");
        match (language, steps.last_mut()) {
            ("sh", _) if is_server(&body) => steps.push(Step::Background { line: number + 2, command: body }),
            ("sh", _) => steps.push(Step::Run { line: number + 2, script: body, prints: None }),
            ("text", Some(Step::Run { prints, .. })) if follows => *prints = Some(body + "\n"),
            _ => {}
        }
    }
    steps
}

fn is_server(script: &str) -> bool {
    let is_one_command = script.lines().count() == 1 && !script.contains('|');
    let serves = script.starts_with("quire dev") || script.starts_with("quire broker");
    is_one_command && serves && !script.ends_with("--check")
}

/// The temporary environment in which a page runs.
struct PageSandbox {
    page: &'static str,
    folder: tempfile::TempDir,
    /// Reserved addresses, keyed by the port on the page.
    addresses: BTreeMap<String, String>,
}

impl PageSandbox {
    fn new(page: &'static str) -> Result<PageSandbox> {
        let folder = tempfile::tempdir()?;
        let path = folder.path();
        for name in ["bin", "home", "checkout"] {
            fs::create_dir(path.join(name))?;
        }
        symlink(quire_binary()?, path.join("bin/quire"))?;
        let cargo = path.join("bin/cargo");
        fs::write(&cargo, FAKE_CARGO_SCRIPT)?;
        fs::set_permissions(&cargo, fs::Permissions::from_mode(0o755))?;
        symlink(repo_root().join("config"), path.join("checkout/config"))?;
        let address = reserve_address()?.to_string();
        Ok(PageSandbox { page, folder, addresses: [(DEFAULT_PORT.to_owned(), address)].into() })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn command(&self, words: &[&str]) -> Command {
        let path = std::env::var("PATH").unwrap_or_default();
        let mut command = Command::new(words[0]);
        command
            .args(&words[1..])
            .current_dir(self.path("checkout"))
            .env("HOME", self.path("home"))
            .env("TMPDIR", self.path("home"))
            .env("PATH", format!("{}:{path}", self.path("bin").display()))
            .env("REPOSITORY", repo_root())
            .env("QUIRE_NETWORK_LISTEN", &self.addresses[DEFAULT_PORT])
            .env("QUIRE_ADMIN_LISTEN", "127.0.0.1:0")
            .stdin(Stdio::null());
        for other in ["XDG_CONFIG_HOME", "XDG_DATA_HOME", "QUIRE_PROFILE", "RUST_LOG"] {
            command.env_remove(other);
        }
        command
    }

    fn with_free_ports(&mut self, script: &str) -> Result<String> {
        let mut parts = script.split(LOOPBACK_PREFIX);
        let mut freed = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let end = part.find(|c: char| !c.is_ascii_digit()).unwrap_or(part.len());
            let (port, rest) = part.split_at(end);
            let address = match self.addresses.get(port) {
                Some(address) => address.clone(),
                None => {
                    self.addresses.entry(port.to_owned()).or_insert(reserve_address()?.to_string()).clone()
                }
            };
            freed.push_str(&address);
            freed.push_str(rest);
        }
        Ok(freed)
    }

    fn run(&mut self, line: usize, script: &str, prints: Option<&str>) -> Result<()> {
        let script = self.with_free_ports(script)?;
        let words = ["timeout", BLOCK_SECONDS_MAX, "bash", "-euo", "pipefail", "-c", &script];
        let output = self.command(&words).output()?;
        let (stdout, stderr) =
            (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        let page = self.page;
        ensure!(output.status.success(), "{page}:{line}: {}\n{stdout}{stderr}", output.status);
        if let Some(expected) = prints {
            ensure!(stdout.ends_with(expected), "{page}:{line} prints\n{stdout}and not\n{expected}");
        }
        Ok(())
    }

    fn start(&mut self, line: usize, command: &str) -> Result<BackgroundBroker> {
        let mut command = self.with_free_ports(command)?;
        if let Some(rest) = command.strip_prefix("quire dev") {
            // The page relies on the default address.
            command = format!("quire dev --listen {}{rest}", self.addresses[DEFAULT_PORT]);
        }
        let socket = self.path("notify");
        let _ = fs::remove_file(&socket);
        let notified = UnixDatagram::bind(&socket)?;
        notified.set_read_timeout(Some(READY_TIME_MAX))?;
        let mut words: Vec<_> = command.split_whitespace().collect();
        if words[1] == "dev" {
            // Kafka's default port may be in use.
            words.push("--no-kafka");
            // Pages run concurrently and would race for the default ports.
            words.extend(["--admin", "127.0.0.1:0", "--console", "127.0.0.1:0"]);
        }
        let child = self.command(&words).env("NOTIFY_SOCKET", &socket).stderr(Stdio::piped()).spawn()?;
        let mut server = BackgroundBroker { child, place: format!("{}:{line}", self.page) };
        let stderr_lines = server.read_stderr();
        if words[1] == "broker" {
            let mut message = [0; 256];
            // A slow start reports its progress first.
            let began = Instant::now();
            while !message.starts_with(b"READY=1") {
                ensure!(began.elapsed() < READY_TIME_MAX, "the last notification was {message:?}");
                notified.recv(&mut message).with_context(|| server.failure_message(&stderr_lines))?;
            }
        } else {
            // A nearly full disk or a busy processor is the machine's fault, not the page's.
            let mut lines = std::iter::from_fn(|| stderr_lines.recv_timeout(READY_TIME_MAX).ok());
            // The brokers of a cluster can also time out on each other, so any of their log lines may come first.
            let is_cluster = words.contains(&"--brokers");
            let is_tolerated = |line: &str| {
                let is_logged = matches!(line.split_whitespace().nth(1), Some("INFO" | "WARN" | "ERROR"));
                quire_test_support::is_machine_noise(line) || (is_cluster && is_logged)
            };
            let ready = lines.find(|line| !is_tolerated(line)).unwrap_or_default();
            ensure!(ready.starts_with("ready in "), "{}\n{ready}", server.failure_message(&stderr_lines));
        }
        Ok(server)
    }
}

/// A broker in the background. Killed when dropped.
struct BackgroundBroker {
    child: Child,
    /// The page and line of its command.
    place: String,
}

impl BackgroundBroker {
    /// Drains stderr into a channel, so that the broker never blocks on it.
    fn read_stderr(&mut self) -> mpsc::Receiver<String> {
        let stderr = self.child.stderr.take().expect("it is piped");
        let (sender, receiver) = mpsc::channel();
        std::thread::spawn(move || {
            for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                // Keeps draining after the receiver is dropped.
                let _ = sender.send(line);
            }
        });
        receiver
    }

    fn failure_message(&self, stderr_lines: &mpsc::Receiver<String>) -> String {
        let lines: Vec<_> = stderr_lines.try_iter().collect();
        format!("{} does not start:\n{}", self.place, lines.join("\n"))
    }

    /// Sends SIGINT and expects a successful exit.
    fn stop(mut self) -> Result<()> {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, rustix::process::Signal::INT)?;
        let status = self.child.wait()?;
        ensure!(status.success(), "{} ends with {status}", self.place);
        Ok(())
    }
}

impl Drop for BackgroundBroker {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn run_page_commands(page: &'static str) -> Result<()> {
    let text = fs::read_to_string(repo_root().join(page))?;
    let mut scratch = PageSandbox::new(page)?;
    let mut server: Option<BackgroundBroker> = None;
    for step in parse_steps(&text) {
        match step {
            Step::Run { line, script, prints } => scratch.run(line, &script, prints.as_deref())?,
            Step::Background { line, command } => {
                server.take().map(BackgroundBroker::stop).transpose()?;
                server = Some(scratch.start(line, &command)?);
            }
            Step::Stop => server.take().map(BackgroundBroker::stop).transpose()?.unwrap_or_default(),
        }
    }
    server.map(BackgroundBroker::stop).transpose()?;
    Ok(())
}

#[test]
fn every_command_of_the_readme_works() -> Result<()> {
    run_page_commands("README.md")
}

#[test]
fn every_command_of_the_tour_works() -> Result<()> {
    run_page_commands("docs/command-line.md")
}

#[test]
fn every_command_for_operators_works() -> Result<()> {
    run_page_commands("docs/deploying.md")
}

#[test]
fn every_command_of_the_concepts_page_works() -> Result<()> {
    run_page_commands("docs/concepts.md")
}

#[test]
fn every_command_of_the_operating_page_works() -> Result<()> {
    run_page_commands("docs/operating.md")
}

#[test]
fn every_command_of_the_backups_page_works() -> Result<()> {
    run_page_commands("docs/backups.md")
}

#[test]
fn every_command_of_the_undo_page_works() -> Result<()> {
    run_page_commands("docs/undo.md")
}

#[test]
fn every_command_of_the_security_page_works() -> Result<()> {
    run_page_commands("docs/security.md")
}

#[test]
fn every_command_of_the_queues_page_works() -> Result<()> {
    run_page_commands("docs/queues.md")
}

#[test]
fn every_command_of_the_apply_page_works() -> Result<()> {
    run_page_commands("docs/apply.md")
}

#[test]
fn every_command_of_the_limits_page_works() -> Result<()> {
    run_page_commands("docs/limits.md")
}

#[test]
fn the_commands_for_kafkas_clients_work() -> Result<()> {
    run_page_commands("docs/kafka-clients.md")
}

#[test]
fn the_commands_for_event_sourcing_work() -> Result<()> {
    run_page_commands("docs/event-sourcing.md")
}

#[test]
fn ci_runs_the_first_readme_commands() -> Result<()> {
    let readme = fs::read_to_string(repo_root().join("README.md"))?;
    let Some(Step::Run { script, .. }) = parse_steps(&readme).into_iter().next() else {
        bail!("no sh block")
    };
    assert_eq!(script, "cargo run -- demo\ncargo test --workspace");
    let gate = fs::read_to_string(repo_root().join(".ci/run"))?;
    for command in ["cargo run --locked -- demo\n", "cargo test --workspace --locked --no-fail-fast\n"] {
        assert!(gate.contains(command), ".ci/run lacks {command}");
    }
    Ok(())
}

#[test]
fn the_readme_puts_the_demos_binary_on_the_path() -> Result<()> {
    let readme = fs::read_to_string(repo_root().join("README.md"))?;
    let Some(Step::Run { script, .. }) = parse_steps(&readme).into_iter().nth(1) else {
        bail!("no second sh block")
    };
    let sandbox = PageSandbox::new("README.md")?;
    fs::create_dir_all(sandbox.path("checkout/target/debug"))?;
    symlink(quire_binary()?, sandbox.path("checkout/target/debug/quire"))?;

    // The reader has installed no `quire`, and may leave the clone.
    let script = format!("PATH=$HOME\n{script}\ncd\nquire --version");
    let output = sandbox.command(&["bash", "-euc", &script]).output()?;
    assert!(output.status.success() && output.stdout.starts_with(b"quire "), "{output:?}");
    Ok(())
}

#[test]
fn code_blocks_parse_into_steps() {
    let page = "a\n```sh\none\ntwo\n```\n```text\nout\n```\n\n```sh\nquire dev\n```\n```text\nx\n```\n<!-- test: stop -->\n";
    let run = Step::Run { line: 3, script: "one\ntwo".into(), prints: Some("out\n".into()) };
    let server = Step::Background { line: 11, command: "quire dev".into() };
    assert_eq!(parse_steps(page), [run, server, Step::Stop]);
    assert!(!is_server("quire broker --config c --check"));
}

#[test]
fn files_used_by_the_readme_exist() {
    // tidy.rs checks links; scripts read these files.
    for path in ["config/quire.toml", "config/samples/flights.ndjson.gz", "tools/Cargo.toml"] {
        assert!(Path::new(&repo_root()).join(path).is_file(), "{path}");
    }
}
