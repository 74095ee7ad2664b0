//! Streams all records of a search as a file, partition by partition and oldest first.
//!
//! A download never skips records in silence. An early failure is a page with its reason. A later one ends the file with that reason
//! and breaks the connection, so that the browser reports a failed download. If the filter has left out records that do not decode,
//! the last line counts them, and the download succeeds, because a retry would not help.

use std::future::ready;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::{FutureExt, StreamExt, stream};
use quire_client::TopicId;
use quire_command::failure::Failure;
use quire_command::record::filter::FilterArgs;
use quire_command::schema::{DecodedRecord, Decoding};
use quire_command::topic::partitions::has_known_offsets;
use quire_protocol::CollectBTree;
use tokio::sync::mpsc::{self, Sender};
use tokio::time::timeout;

use super::export::Format;
use super::query::{Query, ResolvedRanges};
use super::source::{OffsetRange, TopicSource};
use super::undecoded::Undecoded;
use super::visibility::find_hidden;
use crate::context::Context;
use crate::params::Params;
use crate::view::PageError;

const CHUNK_BYTES: usize = 512 * 1024;
/// The response waits this long for its first chunk, because a failure can be shown as a page only before it.
const FIRST_CHUNK_WAIT: Duration = Duration::from_secs(3);

struct Download {
    topic_id: TopicId,
    ranges: Vec<OffsetRange>,
    filter: FilterArgs,
    format: Format,
    chunks: Sender<Result<String, Failure>>,
}

pub async fn respond(
    State(context): State<Arc<Context>>,
    Path((name, extension)): Path<(String, String)>,
    Params(query): Params<Query>,
) -> Result<Response, PageError> {
    let format = [Format::Ndjson, Format::Csv].into_iter().find(|it| it.extension() == extension);
    let format = format
        .ok_or_else(|| PageError::not_found(format!("the formats are ndjson and csv, not {extension}")))?;
    let reading = query.reading();
    let source = TopicSource::new(&context, &name, reading);
    let topic = source.describe().await?;
    let selection = query.check(topic.partitions.len())?;
    if let Some(missing) = selection.partitions(&topic).iter().find(|it| !has_known_offsets(it)) {
        let what = format!("nothing was downloaded: partition {} is unavailable", missing.partition);
        return Err(Failure::failed(what).hint("try again later, or choose another partition").into());
    }
    let ResolvedRanges { ranges, held, has_deleted } = selection.resolve(&source, &topic).await?;
    if has_deleted {
        let failure = Failure::failed(
            "nothing was downloaded: retention or a trim has deleted records of this range of time",
        );
        return Err(failure.hint("clear From to download what there is, or choose a later time").into());
    }
    let suffix = match (reading.is_uncommitted(), held.is_empty()) {
        (true, _) => "-uncommitted",
        (false, false) => "-until-open-transaction",
        (false, true) => "",
    };
    let headers = [
        (header::CONTENT_TYPE, format.content_type().to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}{suffix}.{extension}\"")),
    ];

    let (chunks, mut receiver) = mpsc::channel(1);
    let download = Download { topic_id: topic.id, ranges, filter: selection.filter, format, chunks };
    // The body polls the work, so a cancelled download ends it.
    let work = async move {
        let source = TopicSource::new(&context, &name, reading);
        let result = tokio::select! {
            result = download.send_all(&source) => result,
            () = context.closed() => Err(Failure::failed("the session has ended")),
        };
        if let Err(failure) = result {
            drop(download.chunks.send(Err(failure)).await);
        }
        None
    };
    let mut chunks = stream::select(
        stream::poll_fn(move |task| receiver.poll_recv(task)),
        work.boxed().into_stream().filter_map(ready),
    );
    let first = timeout(FIRST_CHUNK_WAIT, chunks.next()).await.ok().flatten().transpose();
    let first = first.map_err(|failure| failure.context("nothing was downloaded"))?;
    let start = format.header().to_owned() + &first.unwrap_or_default();
    let body = stream::iter([Ok(start)])
        .chain(chunks)
        .flat_map(move |chunk| stream::iter(body_parts(format, chunk)));
    // The server discards its buffer at an error, and writes it out during a yield.
    let body = body.then(|part| tokio::task::yield_now().map(|()| part));
    Ok((headers, Body::from_stream(body)).into_response())
}

impl Download {
    async fn send_all(&self, source: &TopicSource<'_>) -> Result<(), Failure> {
        let (mut lines, mut bytes) = (Vec::new(), 0);
        let compares_content = self.filter.reads_key() || self.filter.reads_value();
        let mut omitted = Undecoded::default();
        for range in &self.ranges {
            let mut reader = source.open(*range, source.reading.isolation()).await?;
            while let Some(record) = reader.next().await?.filter(|_| reader.first_skip.is_none()) {
                let decoded = source.decoder.decode(&record).await;
                self.check_searchable(&decoded)?;
                if !self.filter.matches_decoded(&record, decoded.key.json(), decoded.value.json()) {
                    if compares_content {
                        omitted.count(&decoded, &self.filter);
                    }
                    continue;
                }
                let line = self.format.line(&record, &decoded);
                bytes += line.len();
                lines.push(((range.partition, record.offset.0), line));
                if bytes >= CHUNK_BYTES {
                    self.send(source, std::mem::take(&mut lines)).await?;
                    bytes = 0;
                }
            }
            if let Some(reason) = reader.first_skip {
                return Err(Failure::failed(reason).hint("leave these offsets out with From or Until"));
            }
        }
        if source.describe().await?.id != self.topic_id {
            return Err(Failure::failed("the topic was deleted and created again"));
        }
        self.send(source, lines).await?;
        match omitted.describe_omission() {
            Some(reason) => self.send_text(self.format.incomplete_line(&reason)).await,
            None => Ok(()),
        }
    }

    /// While the registry is unavailable, the filter cannot tell whether a record belongs in the file.
    fn check_searchable(&self, decoded: &DecodedRecord) -> Result<(), Failure> {
        for part in [(self.filter.reads_key(), &decoded.key), (self.filter.reads_value(), &decoded.value)] {
            if let (true, Decoding::Failed { reason, is_registry_unavailable: true }) = part {
                return Err(Failure::failed(reason).hint("try again later, or search the stored bytes"));
            }
        }
        Ok(())
    }

    async fn send(&self, source: &TopicSource<'_>, lines: Vec<((u32, u64), String)>) -> Result<(), Failure> {
        let records = lines.iter().map(|line| line.0).collect_set();
        let hidden = find_hidden(source, records).await?;
        let chunk = lines
            .into_iter()
            .map(|(record, line)| self.format.finish_line(line, hidden.get(&record).copied()))
            .collect();
        self.send_text(chunk).await
    }

    async fn send_text(&self, chunk: String) -> Result<(), Failure> {
        self.chunks.send(Ok(chunk)).await.map_err(|_| Failure::OutputClosed)
    }
}

fn body_parts(format: Format, chunk: Result<String, Failure>) -> Vec<io::Result<String>> {
    match chunk {
        Ok(text) => vec![Ok(text)],
        Err(failure) => {
            let reason = failure.to_string();
            tracing::warn!(?reason, "a download of records failed");
            vec![Ok(format.incomplete_line(&reason)), Err(io::Error::other(reason))]
        }
    }
}
