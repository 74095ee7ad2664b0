//! The HTML report: one file that needs no network, with the console's style and charts.
//!
//! `single` shows one report in full, and `comparison` several side by side. The page embeds its reports as JSON, so that
//! `quire bench compare` can read it.

mod charts;
mod comparison;
mod distribution;
mod document;
mod elements;
mod search;
mod single;
mod static_chart;
mod tables;
mod timeline;

use std::path::Path;

use maud::{Html, html};
use quire_command::failure::Failure;

use super::report::Report;
use super::{FailedCombination, remark, title};

const STYLE: &str = include_str!("style.css");
const DATA_BEGIN: &str = "<script type=\"application/json\" id=\"quire-bench\">";
const DATA_END: &str = "</script>";

/// Renders one report, or a comparison of several. `missing` lists the combinations that were not measured.
///
/// # Panics
/// If `reports` is empty.
pub fn render(reports: &[Report], missing: &[FailedCombination]) -> String {
    let describe =
        |failed: &FailedCombination| format!("{}: {}", title::format_title(&failed.settings), failed.why);
    let warnings = html! {
        (elements::warning_box("Not measured", &Vec::from_iter(missing.iter().map(describe))))
        (elements::warning_box("Read with care", &remark::warnings_for(reports)))
    };
    let (title, content) = match reports {
        [] => panic!("a page is of one report or more"),
        [report] => (report.title.clone(), single::page(report, warnings)),
        reports => (comparison::title(reports), comparison::page(reports, warnings)),
    };
    let version = env!("CARGO_PKG_VERSION");
    let head = html! {
        meta name="generator" content={ "quire bench " (version) };
        style { (Html::from_already_escaped_const(STYLE)) }
        (Html::from_already_escaped([DATA_BEGIN, &embeddable_json(reports), DATA_END].concat()))
    };
    let body = html! {
        (content)
        (elements::glossary())
        footer.muted {
            "Made by " code { "quire bench" } " " (version) ". The data is in this file: "
            code { "quire bench compare THIS.html OTHER.json" } " reads it again."
        }
    };
    document::render(&title, head, body)
}

/// Writes the page to a file.
pub fn write(path: &Path, reports: &[Report], missing: &[FailedCombination]) -> Result<(), Failure> {
    std::fs::write(path, render(reports, missing)).map_err(|error| Failure::file(path, &error))
}

/// Returns the JSON that [`render`] embedded in `page`, if any.
pub fn extract_embedded_json(page: &str) -> Option<&str> {
    let start = page.find(DATA_BEGIN)? + DATA_BEGIN.len();
    let length = page[start..].find(DATA_END)?;
    Some(&page[start..start + length])
}

/// Serializes the reports as JSON, escaped so that it cannot close the `<script>` element.
fn embeddable_json(reports: &[Report]) -> String {
    let json = serde_json::to_string(reports).expect("a report is numbers and text, which JSON can hold");
    json.replace('&', "\\u0026").replace('<', "\\u003c").replace('>', "\\u003e")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::{LatencyKind, Run};
    use crate::sample;

    fn five_runs() -> Report {
        sample::report("T", &[100.0, 105.0, 110.0, 115.0, 120.0])
    }

    /// Returns a page's body, without the elements that isolate users' text.
    fn page_of(reports: &[Report]) -> String {
        let page = render(reports, &[]);
        page[page.find("<body>").expect("a body")..].replace("<bdi>", "").replace("</bdi>", "")
    }

    /// Returns the part of a page from `heading` to the next heading.
    fn section<'a>(page: &'a str, heading: &str) -> &'a str {
        let start = page.find(&format!("<h2>{heading}</h2>")).unwrap_or_else(|| panic!("no {heading}"));
        let rest = &page[start + 4..];
        &rest[..rest.find("<h2>").unwrap_or(rest.len())]
    }

    #[test]
    fn page_has_no_external_resources() {
        for reports in [vec![five_runs()], vec![five_runs(), five_runs()], vec![five_runs(); 9]] {
            let page = render(&reports, &[]);
            let script =
                &page[page.find("<script").expect("a script")..page.find(DATA_END).expect("its end")];
            assert!(page.contains("content=\"default-src 'none'; "), "the script can load nothing");
            for outside in
                ["http:", "https:", "\"//", "src=", "href=", "url(", "@import", "<link", "<iframe", "onload"]
            {
                let data = extract_embedded_json(&page).expect("it carries its data");
                assert!(!page.replace(data, "").replace(script, "").contains(outside), "{outside}");
            }
            assert_eq!(page.matches("<script").count(), 2, "the charts and the data");
        }
    }

    #[test]
    fn every_repetition_is_drawn_and_listed() {
        let page = page_of(&[five_runs()]);
        let throughput = section(&page, "Throughput");
        assert_eq!(throughput.matches("&quot;faint&quot;").count(), 4);
        assert_eq!(throughput.matches("&quot;strong&quot;").count(), 1);
        assert!(throughput.contains("strong line: repetition 3, the median; faint: the other 4"));
        let percentiles = section(&page, "Latency until acknowledged");
        assert!(percentiles.matches("&quot;faint&quot;").count() >= 4);
        let listed = section(&page, "Every repetition");
        for rate in ["100/s", "105/s", "110/s", "115/s", "120/s"] {
            assert!(listed.contains(&format!("<td class=\"number\">{rate}</td>")), "{rate}: {listed}");
        }
        assert_eq!(listed.matches("<tr class=\"median\">").count(), 1);
    }

    #[test]
    fn the_headline_is_a_median_with_its_spread() {
        let page = page_of(&[five_runs()]);
        assert!(page.contains("<dd>110 records/s<"), "{page}");
        assert!(page.contains("<small>100/s – 120/s</small>"));
        assert!(page.contains("medians of 5 repetitions"));
        assert!(page_of(&[sample::report("T", &[1.0])]).contains("one repetition: no spread is known"));
    }

    #[test]
    fn report_text_is_escaped() {
        let evil = "</script><script>alert(1)</script><b title=\"x\">&'";
        let mut report = five_runs();
        report.title = evil.to_owned();
        report.machine.cpu = evil.to_owned();
        report.settings.broker = Some(evil.to_owned());
        report.settings.sync = evil.to_owned();
        report.version = evil.to_owned();
        for reports in [vec![report.clone()], vec![five_runs(), report.clone()], vec![report; 8]] {
            let page = render(&reports, &[]);
            assert!(!page.contains("<script>") && !page.contains("<b title"), "{page}");
            assert_eq!(page.matches("</script>").count(), 2);
            let back: Vec<Report> =
                serde_json::from_str(extract_embedded_json(&page).expect("it is there")).expect("JSON");
            assert_eq!(back, reports, "and the data is as it was");
        }
    }

    #[test]
    fn failures_are_shown_prominently() {
        let mut report = five_runs();
        report.summary.is_clean = Some(false);
        report.summary.failed = 12;
        let found = report.runs[1].verification.as_mut().expect("it was verified");
        (found.is_clean, found.lost, found.reordered) = (false, 3, 1_500);
        let page = page_of(&[report.clone()]);
        assert!(page.contains("✗ verification found faults") && page.contains("✗ 12 records failed"));
        assert!(section(&page, "Every repetition").contains("3 lost, 1,500 out of order"));
        assert!(page_of(&[five_runs(), report]).contains("bad\">✗ verification found faults"));
    }

    #[test]
    fn warnings_and_failed_combinations_precede_the_figures() {
        let missing =
            FailedCombination { settings: sample::settings(), why: "<the disk is full>".to_owned() };
        for reports in [vec![five_runs()], vec![five_runs(), five_runs()], vec![five_runs(); 8]] {
            let page = render(&reports, std::slice::from_ref(&missing));
            let figures = page.find("<h2>").expect("headings");
            let above = &page[..figures];
            assert!(above.contains("flat out: ") && above.contains("in flight on average"), "{above}");
            assert!(above.contains("Not measured") && above.contains("&lt;the disk is full&gt;"), "{above}");
            assert!(!page_of(&reports).contains("Not measured"));
        }
    }

    #[test]
    fn page_states_whether_coordinated_omission_is_corrected() {
        let mut report = five_runs();
        assert!(page_of(&[report.clone()]).contains("not corrected for coordinated omission"));
        report.runs.iter_mut().for_each(|run| run.latencies[0].is_corrected = true);
        assert!(page_of(&[report]).contains("wanted the record sent, however late it was"));
    }

    #[test]
    fn differences_are_significant_only_beyond_the_range() {
        let slow = sample::report("slow", &[100.0, 110.0, 120.0]);
        let fast = sample::report("fast", &[200.0, 220.0, 240.0]);
        let alike = sample::report("alike", &[118.0, 122.0, 130.0]);
        let page = page_of(&[slow, fast, alike]);
        let figures = section(&page, "Every figure");
        assert!(figures.contains("<small class=\"good\">2.00× better</small>"), "{figures}");
        assert!(figures.contains("<small class=\"\">1.11× within spread</small>"), "{figures}");
        assert!(section(&page, "At a glance").contains(">≈ 1.11×</td>"));
        // Bars start at zero, and the fastest repetition has the full width.
        assert!(section(&page, "At a glance").contains("width=\"45.8%\"></rect><line x1=\"41.7%\""));
    }

    #[test]
    fn command_wraps_only_between_flags() {
        let page = page_of(&[five_runs()]);
        let text = crate::setting::repro_command(&five_runs().settings);
        let shown =
            page.split("<pre>").nth(1).and_then(|rest| rest.split("</pre>").next()).expect("it is there");
        assert!(shown.starts_with("<span>quire bench produce</span> <span>--producers 1</span> "), "{shown}");
        assert_eq!(shown.replace("<span>", "").replace("</span>", ""), text);
    }

    #[test]
    fn differing_settings_and_machines_are_shown() {
        let mut other = five_runs();
        other.settings.sync = "interval".to_owned();
        other.machine.cores = 64;
        let page = page_of(&[five_runs(), other]);
        assert!(page.contains("<h1>Sync: always beside interval</h1>"), "{page}");
        assert!(page.contains("Compare with care") && page.contains("the machines differ: cores in use"));
        assert!(section(&page, "Settings that differ").contains("<td>always</td><td>interval</td>"));
    }

    #[test]
    fn many_reports_are_bars_labelled_by_differing_settings() {
        let sizes = [100, 1_024, 4_096, 16_384, 32_768, 65_536, 131_072];
        let reports = sizes.map(|size| {
            let mut report = five_runs();
            report.settings.record_size = size.to_string();
            report.settings.record_size_mean = f64::from(size);
            report
        });
        let page = page_of(&reports);
        let glance = section(&page, "At a glance");
        assert!(glance.contains("G</span>131,072 B") && glance.contains("Produced, bytes"), "{glance}");
        assert!(!page.contains("<h2>Throughput</h2>"), "seven reports are not overlaid");
    }

    #[test]
    fn empty_and_extreme_reports_render() {
        let bare = Run {
            latencies: Vec::new(),
            timeline: Vec::new(),
            broker: None,
            produced: None,
            ..sample::run(1.0)
        };
        let mut nothing = five_runs();
        nothing.runs = vec![bare];
        let mut empty_seconds = five_runs();
        empty_seconds.runs.iter_mut().flat_map(|run| &mut run.timeline).for_each(|second| {
            (second.produced_records, second.acknowledgement_p50_us, second.acknowledgement_p99_us) =
                (0, None, None);
        });
        let mut absurd = five_runs();
        for run in &mut absurd.runs {
            run.seconds = f64::MAX;
            run.latencies[0].max_us = f64::MAX;
            run.latencies[0].min_us = -1.0;
            run.latencies[0].buckets.iter_mut().for_each(|bucket| bucket.count = u64::MAX);
            run.timeline[0].at = -5.0;
            run.timeline[2].at = 1e300;
            run.timeline[2].broker_memory_bytes = Some(u64::MAX);
        }
        absurd.started_at = i64::MAX;
        let mut only_end_to_end = five_runs();
        only_end_to_end.runs.iter_mut().for_each(|run| run.latencies[0].kind = LatencyKind::EndToEnd);
        for report in [nothing, empty_seconds, absurd, only_end_to_end] {
            for reports in [vec![report.clone()], vec![five_runs(), report.clone()], vec![report; 8]] {
                let page = page_of(&reports);
                assert!(!page.contains("NaN") && !page.contains("inf\""), "{page}");
            }
        }
    }
}
