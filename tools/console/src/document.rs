//! Pages that are saved as one file, such as the report of `quire bench`, with the console's style, elements and charts.

use aws_lc_rs::digest::{SHA256, digest};
use base64::prelude::{BASE64_STANDARD, Engine};
use maud::{DOCTYPE, Html, html};

use crate::assets;
use crate::view::is_invisible;
pub use crate::view::{Line, Mark, StaticChart, Stroke, Unit, table, text};

/// Every document contains a copy of uPlot, so it must contain the licence too.
const UPLOT_LICENSE: &str = include_str!("../assets/vendor/uplot-1.6.32/LICENSE");

/// Renders a document. Its content policy lets it load nothing, and run only the script that draws its charts.
pub fn render(title: &str, head: Html, body: Html) -> String {
    let script = format!(
        "/*\n{UPLOT_LICENSE}\n*/\n{}{}",
        assets::contents("uPlot.iife.min.js"),
        assets::contents("charts.js")
    );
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
                style { (Html::from_already_escaped(assets::contents(".css"))) }
                // A module runs after the body has been parsed.
                script type="module" { (Html::from_already_escaped(script)) }
                (head)
            }
            body { main { (body) } }
        }
    };
    page.into_string()
}
