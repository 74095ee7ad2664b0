//! `quire replay` on a terminal: its keys, its status line, and the terminal afterwards.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use crate::support::Dev;
use crate::terminal::Terminal;

/// Starts a broker with four records, one hour apart.
fn dev_with_four_records() -> Dev {
    let dev = Dev::with_topic("t");
    let line = |n: u64| format!(r#"{{"value":"{n}","timestamp":{}}}"#, 3_600_000 * n);
    let lines: Vec<_> = (0..4).map(line).collect();
    dev.home.run_with_stdin(&["produce", "t", "--input", "ndjson"], lines.join("\n"));
    dev
}

#[test]
fn keys_pause_step_and_change_the_speed() {
    let dev = dev_with_four_records();
    let mut terminal = Terminal::start(&dev.home, &["replay", "t"]);
    assert_eq!(terminal.stdout_line(), "0");
    terminal.wait_for_text("▶ 1970-01-01T00:00:00Z   1×   1 record   0 %   3 h left");
    terminal.wait_for_text("space pause");
    assert!(!terminal.is_canonical(), "keys come at once");
    terminal.press(b" ");
    terminal.wait_for_text("⏸");
    terminal.press(b"n");
    assert_eq!(terminal.stdout_line(), "1");
    terminal.wait_for_text("⏸ 1970-01-01T01:00:00Z   1×   2 records   33 %   paused");
    terminal.press(b"\x1b[C");
    assert_eq!(terminal.stdout_line(), "2");
    terminal.press(b"+");
    terminal.wait_for_text("2×");
    terminal.press(b"--");
    terminal.wait_for_text("0.5×");
    terminal.press(b" ");
    terminal.wait_for_text("▶ 1970-01-01T02:00:");
    for _ in 0..18 {
        terminal.press(b"+");
    }
    assert_eq!(terminal.stdout_line(), "3", "an hour goes by at a hundred thousand times its pace, and more");
    assert_eq!(terminal.wait_for_exit(), Some(0));
    terminal.wait_for_text("4 records, reached the end; 3 h in ");
    assert!(terminal.is_canonical());
}

#[test]
fn terminal_mode_is_restored_on_exit() {
    let dev = dev_with_four_records();
    for (key, code, summary) in
        [(&b"q"[..], 0, "1 record, stopped by q"), (b"\x03", 130, "1 record, interrupted")]
    {
        let mut terminal = Terminal::start(&dev.home, &["replay", "t"]);
        assert_eq!(terminal.stdout_line(), "0");
        terminal.wait_for_text("space pause");
        assert!(!terminal.is_canonical());
        terminal.press(key);
        assert_eq!(terminal.wait_for_exit(), Some(code));
        terminal.wait_for_text(summary);
        assert!(terminal.is_canonical(), "after {key:?}");
    }
}

#[test]
fn keys_work_with_redirected_stdin() {
    let dev = dev_with_four_records();
    let mut terminal = Terminal::start_without_input(&dev.home, &["replay", "t"]);
    assert_eq!(terminal.stdout_line(), "0");
    terminal.wait_for_text("space pause");
    terminal.press(b"q");
    assert_eq!(terminal.wait_for_exit(), Some(0));
    terminal.wait_for_text("1 record, stopped by q");
    assert!(terminal.is_canonical());
}

/// A pager uses the same terminal. If both changed its mode, the shell could be left without echo.
#[test]
fn piped_replay_leaves_terminal_mode_unchanged() {
    let dev = dev_with_four_records();
    let nothing = tempfile::tempfile().expect("a temporary file");
    let mut terminal =
        Terminal::start_with_stdout(&dev.home, &["replay", "t"], BufReader::new(nothing), Stdio::piped());
    let mut out = BufReader::new(terminal.child.stdout.take().expect("it is piped"));
    let mut line = String::new();
    out.read_line(&mut line).expect("a line of text");
    assert_eq!(line, "0\n");
    terminal.wait_for_text("keys go to the command that reads the output");
    terminal.wait_for_text("▶ 1970-01-01T00:00:00Z");
    assert!(terminal.is_canonical(), "{:?}", terminal.screen);
    terminal.press(b"\x03");
    assert_eq!(terminal.wait_for_exit(), Some(130));
    terminal.wait_for_text("1 record, interrupted");
    assert!(terminal.is_canonical());
}
