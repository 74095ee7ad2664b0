//! The values that handlers return. The server's middleware puts pages and errors into the layout.

use axum::Extension;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use maud::{Html, html};
use quire_client::ErrorCode;
use quire_command::failure::{Exit, Failure};

use super::{Section, failure, heading};
use crate::live;

/// A whole page.
#[derive(Clone)]
pub struct Page {
    pub(super) section: Option<Section>,
    pub(super) title: String,
    pub(super) body: Html,
    pub(super) stream: String,
    pub(super) is_paused: bool,
}

impl Page {
    pub fn new(section: impl Into<Option<Section>>, title: &str, body: Html) -> Page {
        let stream = live::CONNECTION_ONLY.to_owned();
        Page { section: section.into(), title: title.to_owned(), body, stream, is_paused: false }
    }

    /// Sets the address of the page's server-sent events.
    pub fn with_stream(self, stream: String) -> Page {
        Page { stream, ..self }
    }

    /// Opens the stream only when the user resumes it.
    pub fn paused(self, is_paused: bool) -> Page {
        Page { is_paused, ..self }
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        Extension(self).into_response()
    }
}

/// A part of a page, which htmx requested.
pub struct Fragment(pub Html);

impl IntoResponse for Fragment {
    fn into_response(self) -> Response {
        axum::response::Html(self.0.into_string()).into_response()
    }
}

/// A failed request, with the message and hints that the command line would print.
#[derive(Debug, Clone)]
pub struct PageError {
    status: StatusCode,
    failure: Failure,
}

impl PageError {
    pub fn not_found(what: String) -> PageError {
        PageError { status: StatusCode::NOT_FOUND, failure: Failure::failed(what) }
    }

    pub fn status(&self) -> StatusCode {
        self.status
    }

    pub fn failure(&self) -> &Failure {
        &self.failure
    }

    pub fn into_page(self) -> Page {
        let title = match self.status {
            StatusCode::NOT_FOUND => "Not found",
            StatusCode::FORBIDDEN => "Not permitted",
            StatusCode::SERVICE_UNAVAILABLE => "The cluster is unreachable",
            _ => "The page cannot be shown",
        };
        Page::new(
            None,
            title,
            html! {
                (heading(title, html! {})) (failure(&self.failure))
                @if self.status == StatusCode::NOT_FOUND {
                    p { "See the lists of " a href="/topics" { "topics" } " and " a href="/groups" { "groups" } "." }
                }
            },
        )
    }
}

impl<E: Into<Failure>> From<E> for PageError {
    fn from(error: E) -> PageError {
        let failure = error.into();
        let status = match failure.exit() {
            Exit::Usage => StatusCode::BAD_REQUEST,
            Exit::Refused => StatusCode::FORBIDDEN,
            Exit::Unreachable => StatusCode::SERVICE_UNAVAILABLE,
            Exit::NoRecord => StatusCode::NOT_FOUND,
            _ if is_unknown_topic_or_group(&failure) => StatusCode::NOT_FOUND,
            _ => StatusCode::UNPROCESSABLE_ENTITY,
        };
        PageError { status, failure }
    }
}

impl IntoResponse for PageError {
    fn into_response(self) -> Response {
        (self.status, Extension(self)).into_response()
    }
}

/// A failure has the broker's error code only in its message.
fn is_unknown_topic_or_group(failure: &Failure) -> bool {
    let Failure::Error { what, .. } = failure else { return false };
    [ErrorCode::UnknownTopic, ErrorCode::UnknownGroup]
        .iter()
        .any(|code| what.contains(&format!("({},", code.name())))
}
