//! CSV as spreadsheets and people write it.

use std::io::{BufReader, Cursor};

use proptest::prelude::*;

use super::*;

/// Returns `LINE KEY VALUE` for each record, and the error. The input arrives in pieces of `piece` bytes.
fn read(text: &[u8], key_column: Option<&str>, piece: usize) -> Vec<String> {
    let args = CsvArgs { key_column: key_column.map(Into::into), delimiter: None };
    let reader = Box::new(BufReader::with_capacity(piece, Cursor::new(text.to_vec())));
    let show =
        |bytes: Option<Bytes>| bytes.map_or("-".into(), |bytes| String::from_utf8_lossy(&bytes).into_owned());
    CsvInput::new("in".into(), Invocation::default(), args, reader)
        .map(|read| match read {
            Ok(InputRecord { line, record, .. }) => {
                format!("{line} {} {}", show(record.key), show(record.value))
            }
            Err(error) => error.to_string(),
        })
        .collect()
}

#[test]
fn exports_of_spreadsheets_give_the_same_record() {
    for (text, line) in [
        ("id,price\n007,\"1,10\"", 2),
        ("\u{feff}\"id\";\"price\"\r\n007;1,10\r\n;\r\n", 2),
        ("\u{feff}sep=;\r\nid;price\r\n007;1,10\r\n", 3),
        ("id\tprice\r007\t1,10\r", 2),
        ("\n;;;\n; id ;price;\n \n;007;1,10;\n", 5),
        ("id|price\n\u{feff}\"id\"|price\n007|1,10\n", 3),
    ] {
        for piece in [1, 100] {
            assert_eq!(
                read(text.as_bytes(), Some("id"), piece),
                [format!(r#"{line} 007 {{"id":"007","price":"1,10"}}"#)],
                "{text:?}"
            );
        }
    }
    assert_eq!(read(b"a,b\n,5\" disk\n", Some("A"), 9), [r#"2 - {"a":"","b":"5\" disk"}"#]);
}

#[test]
fn a_malformed_file_is_refused_with_line_and_cause() {
    for (text, error) in [
        (&b"a,b\n1,\"x\n2,y\n"[..], "in:2: the quote of cell 2 is never closed"),
        (b"a,b\n1,\"x\n2,\"y\"\n", "in:2: cell 2 has text after its closing quote"),
        (b"a,b\n1\n", "in:2: the row has 1 cell, and the header has 2"),
        (b"a,b\n1,2,3\n", "in:2: cell 3 has no name in the header"),
        (b"Orders,\na,b\n", "in:2: cell 2 has no name in the header"),
        (b"Orders\na;b\n", "in:2: the header has one column, and this row seems to have several"),
        (b"a,a\n", "in:1: two columns are named \"a\""),
        (b"a;b, c\n", "in:1: the header has both ';' and ','"),
        (b"a,b\n1,K\xf6ln\n", "in:2: cell 2 is not UTF-8"),
        (b"{\"a\":1}\n", "in:1: this is JSON, not CSV"),
        (&[b','; 16_384], "in:1: the row has more than 16384 cells"),
    ] {
        assert_eq!(read(text, None, 100), [error]);
    }
    assert_eq!(read(b"a,b\n", Some("id"), 9), ["in:1: no column is named \"id\"; the header has: a, b"]);
}

proptest! {
    #[test]
    fn quoted_cells_keep_their_text_and_rows_their_lines(
        cells in prop::collection::vec("([a\",;é ]|\n|\r\n){0,8}", 0..5), end in "\n|\r\n|\r", piece in 1..9_usize,
    ) {
        let (mut text, mut expected, mut line) = (format!("k,v{end}"), Vec::new(), 2);
        for cell in cells {
            text += &format!("x,\"{}\"{end}", cell.replace('"', "\"\""));
            expected.push(format!("{line} x {}", serde_json::json!({ "k": "x", "v": cell })));
            line += 1 + cell.matches('\n').count();
        }
        prop_assert_eq!(read(text.as_bytes(), Some("k"), piece), expected);
    }

    #[test]
    fn any_input_is_read_alike_in_pieces(text in "(k,v\n)?[ka\",,;\r\n\n \u{feff}]{0,16}") {
        prop_assert_eq!(read(text.as_bytes(), Some("k"), 1), read(text.as_bytes(), Some("k"), 100));
    }
}
