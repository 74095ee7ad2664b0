//! Server-sent events. A page has one stream, and all its work ends when the browser closes that stream.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::stream::{self, Stream, StreamExt};
use maud::{Html, html};
use quire_command::failure::Failure;
use tokio::time::{Instant, sleep_until, timeout};

use crate::context::{Context, Routes};
use crate::view;

/// The stream of a page that has no updates of its own.
pub const CONNECTION_ONLY: &str = "/connection";
/// How often a stream checks the connection to the cluster. The browser also treats these events as the console's heartbeat.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const CHECK_TIMEOUT: Duration = Duration::from_secs(4);

/// New content for the element with the attribute `data-region=NAME`. The element must be in the page from the start.
pub struct Update {
    name: &'static str,
    html: String,
    cursor: Option<String>,
}

impl Update {
    pub fn new(name: &'static str, content: Html) -> Update {
        Update { name, html: content.into_string(), cursor: None }
    }

    /// Marks how far the stream has come. After a pause or a lost connection, the browser repeats the stream's address with
    /// the parameter `cursor`. The cursor must be ASCII without control characters.
    pub fn with_cursor(self, cursor: String) -> Update {
        Update { cursor: Some(cursor), ..self }
    }

    fn into_event(self) -> Event {
        // Browsers drop an event without data.
        let event =
            Event::default().event(self.name).data(if self.html.is_empty() { "<!---->" } else { &self.html });
        self.cursor.into_iter().fold(event, Event::id)
    }
}

pub fn routes() -> Routes {
    let connection_only = async |State(context): State<Arc<Context>>| respond(&context, stream::pending());
    Routes::new().route(CONNECTION_ONLY, get(connection_only))
}

/// Sends `updates` and the state of the connection to the cluster. When `updates` ends, the browser changes to
/// [`CONNECTION_ONLY`]. Every stream keeps the monitor sampling, so that a visit to another page leaves no gap in the charts.
pub fn respond(context: &Arc<Context>, updates: impl Stream<Item = Update> + Send + 'static) -> Response {
    let (closed, context) = (context.closed(), context.clone());
    let sampling = context.monitor.ticks().filter_map(|()| std::future::ready(None::<Update>));
    let connection = repeat(CHECK_INTERVAL, move || check_connection(context.clone()));
    let updates = updates.chain(stream::iter([Update::new("end", html! {})]));
    let events = stream::select(stream::select(connection, sampling), updates)
        .map(|update| Ok::<_, Infallible>(update.into_event()));
    // nginx would otherwise hold the events back until its buffer is full.
    ([("x-accel-buffering", "no")], Sse::new(events.take_until(closed))).into_response()
}

/// Calls `render` at once and then at each `interval`. Yields the updates whose content has changed.
pub fn refresh<F: Future<Output = Vec<Update>>>(
    interval: Duration,
    render: impl FnMut() -> F,
) -> impl Stream<Item = Update> {
    without_repeats(repeat(interval, render).flat_map(stream::iter))
}

/// Like [`refresh`], for a `render` whose cost grows with the cluster. It runs for at most a fifth of the time.
pub fn refresh_paced<F: Future<Output = Update>>(
    pause_min: Duration,
    render: impl FnMut() -> F,
) -> impl Stream<Item = Update> {
    without_repeats(stream::unfold((render, Instant::now()), move |(mut render, due)| async move {
        sleep_until(due).await;
        let started = Instant::now();
        let update = render().await;
        Some((update, (render, Instant::now() + pause_min.max(4 * started.elapsed()))))
    }))
}

/// Drops each update that equals the previous one of its name.
pub fn without_repeats(updates: impl Stream<Item = Update>) -> impl Stream<Item = Update> {
    let mut sent = HashMap::new();
    updates.filter(move |update| {
        std::future::ready(sent.insert(update.name, update.html.clone()).as_ref() != Some(&update.html))
    })
}

fn repeat<F: Future>(interval: Duration, next: impl FnMut() -> F) -> impl Stream<Item = F::Output> {
    stream::unfold((next, Instant::now()), move |(mut next, due)| async move {
        sleep_until(due).await;
        let next_due = Instant::now() + interval;
        Some((next().await, (next, next_due)))
    })
}

async fn check_connection(context: Arc<Context>) -> Update {
    let cause = match timeout(CHECK_TIMEOUT, context.client.admin().describe_cluster()).await {
        // Only an error with a code has come over a working connection.
        Ok(Err(error)) if error.code().is_none() => match Failure::from(error) {
            Failure::Error { what, .. } => what,
            Failure::OutputClosed => String::new(),
        },
        Ok(_) => return Update::new("connection", html! {}),
        Err(_) => format!("no broker responded within {} s", CHECK_TIMEOUT.as_secs()),
    };
    let banner = html! {
        p.banner { strong { "The connection to the cluster is lost: " } (view::text(&cause)) ". The console keeps trying." }
    };
    Update::new("connection", banner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unchanged_content_is_not_sent_again() {
        let updates = [("a", 1), ("b", 1), ("a", 1), ("a", 2), ("b", 1), ("a", 1)];
        let updates = stream::iter(updates).map(|(name, number)| Update::new(name, html! { (number) }));
        let sent: Vec<_> =
            without_repeats(updates).map(|it| format!("{}{}", it.name, it.html)).collect().await;
        assert_eq!(sent, ["a1", "b1", "a2", "a1"]);
    }
}
