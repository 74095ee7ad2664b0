//! The style sheets and scripts, which are compiled into the binary.

use std::hash::{DefaultHasher, Hasher};
use std::sync::LazyLock;

use axum::Router;
use axum::http::header;
use axum::routing::get;
use quire_html::assets::{CHARTS_SCRIPT, STYLE, UPLOT_SCRIPT, UPLOT_STYLE};

/// The path of every asset starts with this.
const PREFIX: &str = "/assets/";

const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

macro_rules! asset {
    ($path:literal, $content_type:expr) => {
        Asset {
            path: $path,
            content_type: $content_type,
            content: include_str!(concat!("../assets/", $path)),
        }
    };
}

struct Asset {
    path: &'static str,
    content_type: &'static str,
    content: &'static str,
}

/// Pages load these in this order.
const ASSETS: &[Asset] = &[
    asset!("icon.svg", "image/svg+xml"),
    Asset { path: "vendor/uplot-1.6.32/uPlot.min.css", content_type: CSS, content: UPLOT_STYLE },
    Asset { path: "console.css", content_type: CSS, content: STYLE },
    Asset { path: "vendor/uplot-1.6.32/uPlot.iife.min.js", content_type: SCRIPT, content: UPLOT_SCRIPT },
    Asset { path: "charts.js", content_type: SCRIPT, content: CHARTS_SCRIPT },
    asset!("page.js", SCRIPT),
    asset!("replay.js", SCRIPT),
    asset!("session.js", SCRIPT),
    // These two send requests without waiting for later scripts, so they follow the scripts that listen.
    asset!("vendor/htmx-4.0.2/htmx.min.js", SCRIPT),
    asset!("stream.js", SCRIPT),
];

/// A hash of all assets. It is part of their addresses, so browsers may cache them forever.
static VERSION: LazyLock<u64> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    ASSETS.iter().for_each(|asset| hasher.write(asset.content.as_bytes()));
    hasher.finish()
});

pub fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    ASSETS.iter().fold(Router::new(), |routes, asset| {
        let headers = [
            (header::CONTENT_TYPE, asset.content_type),
            (header::CACHE_CONTROL, "max-age=31536000, immutable"),
        ];
        routes.route(&format!("{PREFIX}{}", asset.path), get(move || async move { (headers, asset.content) }))
    })
}

/// Whether `path` is exactly that of an asset.
pub fn contains(path: &str) -> bool {
    ASSETS.iter().any(|asset| path.strip_prefix(PREFIX) == Some(asset.path))
}

/// Returns the addresses of the assets whose names end with `extension`.
pub fn addresses(extension: &str) -> impl Iterator<Item = String> {
    let matching = ASSETS.iter().filter(move |asset| asset.path.ends_with(extension));
    matching.map(|asset| format!("{PREFIX}{}?v={:x}", asset.path, *VERSION))
}
