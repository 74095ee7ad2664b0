//! The frame of a report: one file that contains the console's style and the script of its charts.

use aws_lc_rs::digest::{SHA256, digest};
use base64::prelude::{BASE64_STANDARD, Engine};
use maud::{DOCTYPE, Html, html};
use quire_html::assets::{CHARTS_SCRIPT, STYLE, UPLOT_LICENSE, UPLOT_SCRIPT, UPLOT_STYLE};
use quire_protocol::advice::is_invisible;

/// Renders a document. Its content policy lets it load nothing, and run only the script that draws its charts.
pub fn render(title: &str, head: Html, body: Html) -> String {
    let script = format!("/*\n{UPLOT_LICENSE}\n*/\n{UPLOT_SCRIPT}{CHARTS_SCRIPT}");
    // Browsers normalize line endings before they hash a script.
    let script = script.replace('\r', "");
    let hash = BASE64_STANDARD.encode(digest(&SHA256, script.as_bytes()));
    let policy = format!("default-src 'none'; style-src 'unsafe-inline'; script-src 'sha256-{hash}'");
    let page = html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta http-equiv="Content-Security-Policy" content=(policy);
                title { (title.replace(is_invisible, "\u{fffd}")) }
                style { (Html::from_already_escaped([UPLOT_STYLE, STYLE].concat())) }
                // A module runs after the body has been parsed.
                script type="module" { (Html::from_already_escaped(script)) }
                (head)
            }
            body { main { (body) } }
        }
    };
    page.into_string()
}
