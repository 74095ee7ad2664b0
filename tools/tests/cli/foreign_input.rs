//! Input that Quire did not write: escape sequences, dumps of kcat, and files far beyond a limit.

use crate::support::{Dev, Home, path};
use crate::terminal::Terminal;

#[test]
fn escape_sequences_are_text_on_a_terminal_and_bytes_in_a_pipe() {
    let dev = Dev::with_partitions("t", "1");
    let record = r#"{"key":"\u001b[2J","value":"\u001b]0;x\u0007\u009b","headers":{"\u001bc":"\r"}}"#;
    dev.home.run_with_stdin(&["produce", "t", "--input", "ndjson"], record);
    let format = ["--format", "<%k|%s|%h>\\n"];
    let consume = ["consume", "t", "--from", "beginning", "-n", "1"];
    let piped = dev.home.stdout(&[&consume[..], &format].concat());
    assert_eq!(piped, "<\x1b[2J|\x1b]0;x\x07\u{9b}|\x1bc=\r>\n");
    for command in [&consume[..], &[&consume[..], &["--group", "g"]].concat(), &["replay", "t"]] {
        let mut terminal = Terminal::start_on_screen(&dev.home, &[command, &format].concat());
        terminal.wait_for_text(r"<\u{1b}[2J|\u{1b}]0;x\u{7}\u{9b}|\u{1b}c=\r>");
    }
    let mut terminal = Terminal::start_on_screen(&dev.home, &[&consume[..], &["--json"]].concat());
    terminal.wait_for_text(r#""value":"\u001b]0;x\u0007\u009b""#);
}

#[test]
fn an_error_shows_escape_sequences_as_text() {
    let stderr = Home::new().expect_failure(&["bench", "compare", "a\x1b[2J", "b"], 1);
    assert!(stderr.contains(r"a\u{1b}[2J"), "{stderr:?}");
}

#[test]
fn a_dump_of_kcat_is_read_as_the_same_records() {
    let dev = Dev::with_partitions("t", "1");
    let dump = concat!(
        r#"{"topic":"a","partition":2,"offset":7,"tstype":"create","ts":1357035420000,"broker":1,"#,
        r#""headers":["h","1"],"key":"k","payload":"v"}"#
    );
    dev.home.run_with_stdin(&["produce", "t", "--input", "ndjson"], dump);
    let read = dev.home.stdout(&["consume", "t", "--no-follow", "--format", "%T %k %s %h"]);
    assert_eq!(read, "1357035420000 k v h=1");
}

#[test]
fn a_huge_or_endless_file_is_refused_by_its_size() {
    let home = Home::new();
    let huge = home.file("huge", "");
    std::fs::File::create(&huge).and_then(|file| file.set_len(1 << 30)).expect("a sparse file");
    let stderr = home.expect_failure(&["bench", "compare", path(&huge), path(&huge)], 1);
    assert!(stderr.contains("huge: it is larger than 256 MiB"), "{stderr}");
    for file in [path(&huge), "/dev/zero"] {
        let stderr = home.expect_failure(&["broker", "--check", "--config", file], 2);
        assert!(stderr.contains(file) && stderr.contains("it is larger than 1 MiB"), "{stderr}");
    }
}

#[test]
fn workbooks_and_archives_get_advice_that_writes_only_their_rows() {
    let dev = Dev::with_partitions("t", "1");
    let zip = |first: &str| [&b"PK\x03\x04"[..], &[0; 26], first.as_bytes()].concat();
    let as_csv = "save the sheet as CSV";
    for (bytes, advice) in [
        (zip("[Content_Types].xml"), as_csv),
        (zip("docProps/app.xml"), as_csv),
        (zip("xl/worksheets/sheet1.xml"), as_csv),
        (zip("mimetypeapplication/vnd.oasis.opendocument.spreadsheet"), as_csv),
        (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1\0\0".to_vec(), as_csv),
        (b"<?xml version=\"1.0\"?>\n<Workbook>\n</Workbook>\n".to_vec(), as_csv),
        (b"<HTML>\n<table>\n</table>\n".to_vec(), as_csv),
        (zip("people.csv"), "people NAME | quire produce t --input csv"),
    ] {
        let file = dev.home.file("people", bytes);
        let stderr = dev.home.expect_failure(&["produce", "t", "--file", path(&file), "--input", "csv"], 1);
        assert!(stderr.contains(advice), "{stderr}");
    }
    assert_eq!(dev.home.stdout(&["consume", "t", "--no-follow"]), "");
}
