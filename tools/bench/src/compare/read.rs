//! Reads reports from JSON files, or from HTML pages that embed them.

use std::path::Path;

use quire_base::whole_file;
use quire_command::failure::Failure;
use quire_protocol::limits;
use serde::Deserialize;
use serde_json::Value;

use crate::html;
use crate::report::{FORMAT_VERSION, Report};

/// Returns the reports in a file, at least one.
///
/// # Errors
/// If the file is unreadable, or holds anything but reports in a supported format.
pub(super) fn read_reports(path: &Path) -> Result<Vec<Report>, Failure> {
    let bytes = whole_file::read(path, limits::BENCH_REPORT_BYTES_MAX)
        .map_err(|error| Failure::file(path, &error))?;
    parse(&bytes).map_err(|what| {
        Failure::failed(format!("{}: {what}", path.display()))
            .hint("give what 'quire bench … --json' printed, or a page that '--report FILE' wrote")
    })
}

/// The fields that identify a report of any version.
#[derive(Deserialize)]
struct ReportHeader {
    format: Option<u32>,
    version: Option<String>,
}

fn parse(bytes: &[u8]) -> Result<Vec<Report>, String> {
    let text =
        std::str::from_utf8(bytes).map_err(|error| format!("no text: byte {}", error.valid_up_to()))?;
    let text = match text.trim_start() {
        page if page.starts_with('<') => {
            html::extract_embedded_json(page).ok_or("a page, but not one of 'quire bench'")?
        }
        json => json,
    };
    let mut reports = Vec::new();
    for value in serde_json::Deserializer::from_str(text).into_iter::<Value>() {
        match value.map_err(|error| format!("not JSON: {error}"))? {
            Value::Array(values) => {
                for value in values {
                    reports.push(parse_report(value, reports.len())?);
                }
            }
            value => reports.push(parse_report(value, reports.len())?),
        }
    }
    if reports.is_empty() { Err("there is no report in it".to_owned()) } else { Ok(reports) }
}

/// Parses one report. `before` is its index in the file.
fn parse_report(value: Value, before: usize) -> Result<Report, String> {
    let place = if before == 0 { String::new() } else { format!("object {}: ", before + 1) };
    let head = ReportHeader::deserialize(&value).ok();
    let Some(ReportHeader { format: Some(format), version }) = head else {
        return Err(format!("{place}not a report of 'quire bench': it has no \"format\""));
    };
    if format > FORMAT_VERSION {
        let version = version.map(|version| format!(" by Quire {version}")).unwrap_or_default();
        return Err(format!(
            "{place}written{version} in format {format}; this Quire reads up to format {FORMAT_VERSION}: use the newer one"
        ));
    }
    let report: Report = serde_json::from_value(value)
        .map_err(|error| format!("{place}a report of 'quire bench' that is incomplete: {error}"))?;
    if report.runs.is_empty() {
        return Err(format!("{place}a report without a repetition"));
    }
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample;

    fn parse_error(text: impl AsRef<[u8]>) -> String {
        parse(text.as_ref()).expect_err("the input is invalid")
    }

    #[test]
    fn parses_json_lines_arrays_and_html_pages() {
        let [a, b] = [sample::report("a", &[1.0, 2.0]), sample::report("b <&>", &[3.0])];
        let json = |report: &Report| serde_json::to_string(report).expect("reports serialize");
        let both = vec![a.clone(), b.clone()];
        assert_eq!(parse(json(&a).as_bytes()), Ok(vec![a.clone()]));
        assert_eq!(parse(format!("{}\n{}\n", json(&a), json(&b)).as_bytes()), Ok(both.clone()));
        assert_eq!(parse(serde_json::to_string_pretty(&both).expect("data").as_bytes()), Ok(both.clone()));
        assert_eq!(parse(html::render(&both, &[]).as_bytes()), Ok(both));
    }

    #[test]
    fn invalid_input_is_rejected_with_its_reason() {
        assert_eq!(parse_error(""), "there is no report in it");
        assert_eq!(parse_error("{\"format\":"), "not JSON: EOF while parsing a value at line 1 column 10");
        assert_eq!(parse_error("{\"a\":1}"), "not a report of 'quire bench': it has no \"format\"");
        assert_eq!(parse_error("7"), "not a report of 'quire bench': it has no \"format\"");
        assert_eq!(parse_error("<!doctype html><p>hello"), "a page, but not one of 'quire bench'");
        assert_eq!(parse_error(b"\xff\xfe"), "no text: byte 0");
        assert!(
            parse_error("{\"format\":1}")
                .starts_with("a report of 'quire bench' that is incomplete: missing field")
        );
    }

    #[test]
    fn newer_format_error_names_the_version() {
        let newer = "{\"format\":2,\"version\":\"3.1.0\",\"runs\":7}";
        let expected =
            "written by Quire 3.1.0 in format 2; this Quire reads up to format 1: use the newer one";
        assert_eq!(parse_error(newer), expected);
        let first = serde_json::to_string(&sample::report("a", &[1.0])).expect("reports serialize");
        assert_eq!(parse_error(format!("{first}\n{newer}")), format!("object 2: {expected}"));
    }

    #[test]
    fn report_without_repetitions_is_rejected() {
        let empty = serde_json::to_string(&sample::report("a", &[])).expect("reports serialize");
        assert_eq!(parse_error(empty), "a report without a repetition");
    }

    #[test]
    fn missing_prefill_field_defaults_to_zero() {
        let mut value = serde_json::to_value(sample::report("a", &[1.0])).expect("reports serialize");
        value["settings"].as_object_mut().expect("an object").remove("prefill").expect("it is written now");
        assert_eq!(parse(value.to_string().as_bytes()), Ok(vec![sample::report("a", &[1.0])]));
    }

    #[test]
    fn unknown_fields_are_ignored() {
        let mut value = serde_json::to_value(sample::report("a", &[1.0])).expect("reports serialize");
        value["weather"] = "fine".into();
        value["runs"][0]["weather"] = "fine".into();
        assert_eq!(parse(value.to_string().as_bytes()), Ok(vec![sample::report("a", &[1.0])]));
    }
}
