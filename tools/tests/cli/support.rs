//! Test helpers: a temporary home directory, and a `quire dev` that runs in it.
//!
//! The helpers that return stderr leave out the warnings that a busy machine causes.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStderr, ChildStdout, Command, Output, Stdio};
use std::time::Duration;

use quire_test_support::{HANG_TIMEOUT, block_until, is_machine_noise, without_machine_noise};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Longer than any test on a busy machine, so that only the test ends its transaction.
pub const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(15 * 60);

pub struct Home(tempfile::TempDir);

impl Home {
    pub fn new() -> Home {
        Home(tempfile::tempdir().expect("a temporary folder"))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    pub fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.path().join(name);
        std::fs::write(&path, bytes).expect("a file in a temporary folder can be written");
        path
    }

    fn environment(&self) -> Vec<(&'static str, PathBuf)> {
        let home = self.path();
        vec![
            // Temporary files of a killed broker are removed with the home.
            ("TMPDIR", home.to_owned()),
            ("HOME", home.to_owned()),
            ("XDG_CONFIG_HOME", home.join("config")),
            ("XDG_DATA_HOME", home.join("data")),
        ]
    }

    /// Returns a `quire` command to run to completion.
    pub fn quire(&self, args: &[&str]) -> assert_cmd::Command {
        let mut command = assert_cmd::Command::new(env!("CARGO_BIN_EXE_quire"));
        command.args(args).envs(self.environment()).timeout(HANG_TIMEOUT);
        command.env_remove("QUIRE_PROFILE").env_remove("RUST_LOG").env_remove("NOTIFY_SOCKET");
        command.env_remove("QUIRE_SCHEMA_REGISTRY");
        command
    }

    /// Returns a command for any program, with this home's environment.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.envs(self.environment()).env_remove("QUIRE_PROFILE").env_remove("RUST_LOG");
        command
    }

    pub fn spawn(&self, args: &[&str]) -> ChildProcess {
        self.spawn_with(args, &[])
    }

    pub fn spawn_with(&self, args: &[&str], environment: &[(&str, &Path)]) -> ChildProcess {
        Home::run(self.command(env!("CARGO_BIN_EXE_quire")).args(args).envs(environment.iter().copied()))
    }

    /// As [`Home::spawn`], with a limit of open files.
    pub fn spawn_with_fd_limit(&self, args: &[&str], files: u32) -> ChildProcess {
        let script = format!("ulimit -n {files} && exec \"$@\"");
        Home::run(self.command("sh").args(["-c", &script, "sh", env!("CARGO_BIN_EXE_quire")]).args(args))
    }

    /// As [`Home::spawn`], with the default action for SIGINT. A shell's background job ignores it, and children inherit that.
    pub fn spawn_interruptible(&self, args: &[&str]) -> ChildProcess {
        let mut env = self.command("env");
        // Only GNU's `env` has this option.
        if cfg!(target_os = "linux") && ignores_signal(Signal::INT) {
            env.arg("--default-signal=INT");
        }
        Home::run(env.arg(env!("CARGO_BIN_EXE_quire")).args(args))
    }

    fn run(command: &mut Command) -> ChildProcess {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the binary starts");
        let stdout = child.stdout.take().expect("it is piped");
        let stderr = BufReader::new(child.stderr.take().expect("it is piped"));
        ChildProcess { child, stdout: Some(BufReader::new(stdout)), stderr }
    }

    /// Consumes a topic as JSON, partition by partition.
    pub fn consume_by_partition(&self, topic: &str, partitions: u32) -> String {
        let partitions = (0..partitions).map(|index| index.to_string());
        let consume = |index: String| self.stdout(&["consume", topic, "--no-follow", "--json", "-p", &index]);
        partitions.map(consume).collect()
    }

    /// Expects success and returns stdout.
    pub fn stdout(&self, args: &[&str]) -> String {
        self.output(args, 0).0
    }

    /// Expects exit code `code` and returns stdout and stderr.
    pub fn output(&self, args: &[&str], code: i32) -> (String, String) {
        let ran = self.quire(args).assert().code(code);
        (text(&ran.get_output().stdout), error_text(ran.get_output()))
    }

    /// Returns stdout, whatever the exit code.
    pub fn stdout_unchecked(&self, args: &[&str]) -> String {
        text(&self.quire(args).assert().get_output().stdout)
    }

    /// Waits until `group list` or `transaction list` succeeds. Both exit with 1 while a coordinator loads a partition, which
    /// happens after a restart, and after the first group or transaction has created the internal topic.
    pub fn wait_for_coordinators(&self, noun: &str) {
        block_until("all coordinators are ready", || self.quire(&[noun, "list"]).ok().is_ok());
    }

    /// Returns the JSON of `quire cluster status`, even if the cluster is unhealthy.
    pub fn status(&self, flags: &[&str]) -> Value {
        let ran = self.quire(&[flags, &["cluster", "status", "--json"]].concat()).assert();
        serde_json::from_slice(&ran.get_output().stdout).unwrap_or_else(|error| panic!("{error} in {ran}"))
    }

    /// Expects success and parses each line of stdout as JSON.
    pub fn json(&self, args: &[&str]) -> Vec<Value> {
        self.stdout(args).lines().map(|line| serde_json::from_str(line).expect(line)).collect()
    }

    /// Expects exit code `code` and returns stderr.
    pub fn expect_failure(&self, args: &[&str], code: i32) -> String {
        self.output(args, code).1
    }

    /// Writes `input` to the binary's standard input, and expects success.
    pub fn run_with_stdin(&self, args: &[&str], input: impl Into<Vec<u8>>) -> String {
        text(&self.quire(args).write_stdin(input).assert().success().get_output().stdout)
    }
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("the command line writes text")
}

/// Returns stderr without the warnings that a busy machine causes.
pub fn error_text(output: &Output) -> String {
    without_machine_noise(&text(&output.stderr))
}

/// Whether this process ignores a signal, which its children inherit. Only Linux reports it; elsewhere a test must expect it.
pub fn ignores_signal(signal: Signal) -> bool {
    if !cfg!(target_os = "linux") {
        return true;
    }
    let status = std::fs::read_to_string("/proc/self/status").expect("procfs is readable");
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).expect("it is a line of it");
    let ignored = u64::from_str_radix(ignored.trim(), 16).expect("a mask of signals");
    ignored & (1 << (signal.as_raw() - 1)) != 0
}

/// A child process that is killed on drop.
pub struct ChildProcess {
    child: Child,
    stdout: Option<BufReader<ChildStdout>>,
    stderr: BufReader<ChildStderr>,
}

impl ChildProcess {
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Reads a line from stdout, without the line ending.
    pub fn line(&mut self) -> String {
        let mut line = String::new();
        let stdout = self.stdout.as_mut().expect("standard output was not closed");
        stdout.read_line(&mut line).expect("a line of text");
        line.trim_end().to_owned()
    }

    /// Reads a line from stderr, without the line ending.
    pub fn error_line(&mut self) -> String {
        loop {
            let line = self.unfiltered_error_line();
            if !is_machine_noise(&line) {
                return line;
            }
        }
    }

    /// Like [`ChildProcess::error_line`], for a test that expects a warning about a slow response.
    pub fn unfiltered_error_line(&mut self) -> String {
        let mut line = String::new();
        self.stderr.read_line(&mut line).expect("a line of text");
        line.trim_end().to_owned()
    }

    pub fn close_stdout(&mut self) {
        self.stdout = None;
    }

    pub fn write(&mut self, bytes: &[u8]) {
        let stdin = self.child.stdin.as_mut().expect("it is piped");
        stdin.write_all(bytes).and_then(|()| stdin.flush()).expect("it reads");
    }

    pub fn signal(&self, signal: Signal) {
        let id = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw).expect("a process id");
        kill_process(id, signal).expect("it still runs");
    }

    /// Waits for the exit without reading, then returns the remaining output.
    pub fn wait_without_reading(mut self) -> Output {
        block_until("it exits while its stdout is full", || self.child.try_wait().expect("it is a child"));
        self.end()
    }

    /// Reads the remaining output and waits for the exit.
    pub fn end(mut self) -> Output {
        let mut out = Vec::new();
        if let Some(mut stdout) = self.stdout.take() {
            stdout.read_to_end(&mut out).expect("it can be read");
        }
        let mut err = Vec::new();
        self.stderr.read_to_end(&mut err).expect("it can be read");
        let err = without_machine_noise(&text(&err)).into_bytes();
        Output { status: self.child.wait().expect("it ends"), stdout: out, stderr: err }
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A running `quire dev` and its home.
pub struct Dev {
    pub home: Home,
    pub broker: ChildProcess,
    pub ready: Value,
}

impl Dev {
    pub fn start() -> Dev {
        Dev::start_in(Home::new(), &["--ephemeral"])
    }

    /// Starts an ephemeral broker with a topic that has the default settings.
    pub fn with_topic(name: &str) -> Dev {
        let dev = Dev::start();
        dev.home.stdout(&["topic", "create", name]);
        dev
    }

    /// Like [`Dev::with_topic`], but the broker also logs why each native connection has ended. Connect over QUIC, because
    /// the kernel closes the TCP connections that a process leaves open.
    pub fn logging_disconnections(topic: &str, environment: &[(&str, &Path)]) -> Dev {
        let home = Home::new();
        let logging = ("RUST_LOG", Path::new("warn,openraft=off,quire_native_listener::connection=debug"));
        let (broker, ready) = Dev::spawn_with(&home, &["--ephemeral"], &[environment, &[logging]].concat());
        let mut dev = Dev { home, broker, ready };
        dev.home.stdout(&["topic", "create", topic, "--transport", "quic"]);
        dev.expect_connection_closed();
        dev
    }

    /// Checks that the next connection to end was closed by its client, and was not left to time out.
    pub fn expect_connection_closed(&mut self) {
        loop {
            let line = self.broker.error_line();
            assert!(!line.is_empty(), "the broker has exited");
            if line.contains("client disconnected") {
                return assert!(line.contains("reason=closed by peer"), "{line}");
            }
        }
    }

    pub fn with_partitions(topic: &str, partitions: &str) -> Dev {
        let dev = Dev::start();
        dev.create_topic(topic, partitions);
        dev
    }

    /// Connects a client of the Rust library, with a runtime for its requests.
    pub fn connect(&self) -> (tokio::runtime::Runtime, quire_client::Client) {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        let profile =
            quire_client::Profile::load_file(&self.home.path().join("config/quire/profiles/dev.toml"));
        let client = runtime.block_on(quire_client::Client::connect_with(profile.expect("it exists")));
        (runtime, client.expect("it connects"))
    }

    pub fn create_topic(&self, name: &str, partitions: &str) {
        self.home.stdout(&["topic", "create", name, "--partitions", partitions]);
    }

    pub fn start_in(home: Home, flags: &[&str]) -> Dev {
        let (broker, ready) = Dev::spawn(&home, flags);
        Dev { home, broker, ready }
    }

    /// Starts a broker in an existing home.
    pub fn spawn(home: &Home, flags: &[&str]) -> (ChildProcess, Value) {
        Dev::spawn_with(home, flags, &[])
    }

    pub fn spawn_with(home: &Home, flags: &[&str], environment: &[(&str, &Path)]) -> (ChildProcess, Value) {
        let mut args = vec!["dev", "--json"];
        args.extend(
            ["--listen", "--admin", "--kafka", "--console"]
                .into_iter()
                .flat_map(|option| [option, "127.0.0.1:0"]),
        );
        args.extend(flags);
        let mut broker = home.spawn_with(&args, environment);
        let line = broker.line();
        match serde_json::from_str(&line) {
            Ok(ready) => (broker, ready),
            Err(error) => panic!("{error} in {line:?}; {}", text(&broker.end().stderr)),
        }
    }

    /// Sends SIGINT and returns the home and the remaining stderr.
    pub fn stop(self) -> (Home, String) {
        self.broker.signal(Signal::INT);
        let ended = self.broker.end();
        let last = text(&ended.stderr);
        assert!(ended.status.success(), "{last}");
        (self.home, last)
    }
}

/// Splits a command line in which no word needs quoting.
pub fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Returns a line for each number.
pub fn numbered(numbers: std::ops::Range<u32>) -> String {
    numbers.map(|number| format!("{number}\n")).collect()
}

pub fn sample_file() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../config/samples/flights.ndjson.gz")
}

/// Returns the arguments of a `quire dev` on `data`, with free ports and neither a Kafka listener nor a console.
pub fn dev_args(data: &Path) -> [&str; 9] {
    [
        "dev",
        "--data",
        path(data),
        "--listen",
        "127.0.0.1:0",
        "--admin",
        "127.0.0.1:0",
        "--no-kafka",
        "--no-console",
    ]
}

pub fn path(path: &Path) -> &str {
    path.to_str().expect("temporary folders have plain names")
}
