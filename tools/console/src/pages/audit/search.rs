//! Finds the newest records of the audit log that match a filter. A log is read only forwards, so the search steps back in windows.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use quire_client::{Client, ConsumeError, ErrorCode, Offset, PartitionIndex, Position};
use quire_command::audit::{AuditFilter, AuditRecord, missing_log_failure};
use quire_command::failure::Failure;
use quire_command::position::reject_time_as_offset;
use quire_protocol::AUDIT_TOPIC;

pub const ROWS_PER_PAGE: usize = 100;
const WINDOW_OFFSETS_MAX: u64 = 16_384;
/// After this time a page shows the matches so far, and a link that continues.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(3);

/// One page of a search.
#[derive(Default)]
pub struct Found {
    /// The newest first.
    pub records: Vec<AuditRecord>,
    /// The offsets that later pages search.
    pub unread: Range<u64>,
    /// Whether the search met records that are not audit records.
    pub has_skipped: bool,
}

/// Searches the offsets before `before`.
pub async fn search(client: &Client, filter: &AuditFilter, before: u64) -> Result<Found, Failure> {
    let started = Instant::now();
    let (start, end) = tokio::try_join!(resolve(client, filter.from.0), resolve(client, filter.end()))?;
    let mut found = Found { unread: start..end.min(before), ..Found::default() };
    let mut window = ROWS_PER_PAGE as u64;
    while !found.unread.is_empty()
        && found.records.len() < ROWS_PER_PAGE
        && started.elapsed() < SEARCH_TIME_MAX
    {
        found.read_window(client, filter, window).await?;
        window = WINDOW_OFFSETS_MAX.min(4 * window);
    }
    Ok(found)
}

/// An offset outside the log resolves to the log's nearer end.
async fn resolve(client: &Client, position: Position) -> Result<u64, Failure> {
    let asked = if matches!(position, Position::Offset(_)) { Position::End } else { position };
    let found = match client.admin().list_offsets(AUDIT_TOPIC, [(PartitionIndex(0), asked)]).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopic) => return Err(missing_log_failure()),
        found => found?[0],
    };
    reject_time_as_offset(position, |offset| offset <= found.offset)?;
    Ok(match position {
        Position::Offset(offset) => offset.max(found.log_start).min(found.offset).0,
        _ => found.offset.0,
    })
}

impl Found {
    /// Adds the matches among the last `window` unread offsets. Those that do not fit on the page stay unread.
    async fn read_window(
        &mut self,
        client: &Client,
        filter: &AuditFilter,
        window: u64,
    ) -> Result<(), ConsumeError> {
        let (start, end) = (self.unread.end.saturating_sub(window).max(self.unread.start), self.unread.end);
        let consumer = client.consumer().topic(AUDIT_TOPIC).from(Position::Offset(Offset(start)));
        let mut consumer = consumer.until(Position::Offset(Offset(end))).build().await?;
        let mut matches = VecDeque::new();
        self.unread.end = start;
        while let Some(next) = consumer.next().await {
            match next.map(|it| Some((it.offset, AuditRecord::parse(it.offset, it.value.as_deref()?)?))) {
                Ok(Some((offset, record))) if filter.matches(&record) => matches.push_front((offset, record)),
                Ok(Some(_)) => {}
                Ok(None) | Err(ConsumeError::UnreadableBatch { .. }) => self.has_skipped = true,
                Err(error) => return Err(error),
            }
            if self.records.len() + matches.len() > ROWS_PER_PAGE
                && let Some((oldest, _)) = matches.pop_back()
            {
                self.unread.end = oldest.0 + 1;
            }
            // Buffered records are always ready, so the loop would otherwise keep its thread.
            tokio::task::coop::consume_budget().await;
        }
        self.records.extend(matches.into_iter().map(|(_, record)| record));
        Ok(())
    }
}
