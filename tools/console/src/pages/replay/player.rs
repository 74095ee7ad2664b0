//! Plays a window into the browser. All state is in the cursor, so a paused replay costs nothing.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use futures_util::stream::{self, StreamExt};
use maud::{Html, html};
use quire_client::{ConsumeError, ConsumedRecord, Replay, Speed, Timestamp};
use quire_command::failure::Failure;
use quire_command::output::{counted, thousands};
use quire_command::record::filter::FilterArgs;
use quire_command::time;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, timeout, timeout_at};

use super::cursor::{Cursor, MergePosition};
use super::selection::{self, Query, Selection, Window};
use super::timeline;
use crate::context::Context;
use crate::live::{self, Update};
use crate::pages::records::{COLUMNS, DELETED_RECORDS, HeldBack, Row, RowLimiter, Undecoded, render_rows};
use crate::params::Params;
use crate::view::{self, Fragment, PageError};

const FRAME_INTERVAL: Duration = Duration::from_millis(100);
/// The number of records before its cursor that a page shows when it opens.
const PLAYED_ROWS: usize = 50;
const PLAYED_ROWS_TIMEOUT: Duration = Duration::from_secs(6);
/// The read-ahead of one tab. Each pause discards it.
const MEMORY_BYTES: usize = 4 * 1024 * 1024;

/// One stream, from a cursor to the end of the window, a failure, or the end of a step.
struct Player {
    context: Arc<Context>,
    selection: Selection,
    cursor: Cursor,
    is_step: bool,
    /// Whether the window reached into the future when the stream opened. The replay then ends with the log.
    is_window_open: bool,
    /// Built in the first frame, so that the stream opens at once.
    replay: Option<Replay>,
    /// Whether the replay has passed the cursor. It runs flat out until then.
    has_resumed: bool,
    limiter: RowLimiter,
    /// The newest records of the current frame.
    due: VecDeque<Row>,
    /// The number of the frame's records that newer ones have pushed out of `due`.
    displaced: u64,
    /// The number of records that were left out since the last drawn row.
    gap: u64,
    held: HeldBack,
    has_deleted: bool,
    /// Whether an earlier stream of this replay played past records that were held back.
    may_have_skipped: bool,
    undecoded: Undecoded,
    problem: Option<Failure>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Progress {
    Playing,
    Stopped,
    EndOfWindow,
}

pub async fn events(
    State(context): State<Arc<Context>>,
    Params(query): Params<Query>,
) -> Result<Response, PageError> {
    let selection = query.selection(time::now())?;
    let cursor = Cursor::parse(&query.cursor, selection.window)?;
    let player = Player {
        context: context.clone(),
        cursor,
        may_have_skipped: cursor.has_passed_held,
        is_window_open: selection.window.until > time::now(),
        selection,
        is_step: query.step == Some(true),
        replay: None,
        has_resumed: false,
        limiter: RowLimiter::default(),
        due: VecDeque::new(),
        displaced: 0,
        gap: 0,
        held: HeldBack::default(),
        has_deleted: false,
        undecoded: Undecoded::default(),
        problem: None,
    };
    let frames = stream::unfold(Some(player), |player| async move {
        let mut player = player?;
        let with_hint = |failure: Failure| failure.hint("reload the page to continue from here");
        let progress = player.play_frame().await.unwrap_or_else(|failure| {
            player.problem = Some(with_hint(failure));
            Progress::Stopped
        });
        Some(match player.draw(progress).await {
            Ok(updates) => (updates, (progress == Progress::Playing).then_some(player)),
            Err(failure) => (vec![Update::new("problem", view::failure(&with_hint(failure)))], None),
        })
    });
    Ok(live::respond(&context, live::without_repeats(frames.flat_map(stream::iter))))
}

/// The rows before the cursor, so that a shared moment and a change of speed keep their context.
pub async fn played_rows(
    State(context): State<Arc<Context>>,
    Params(query): Params<Query>,
) -> Result<Fragment, PageError> {
    let selection = query.selection(time::now())?;
    let end = Cursor::parse(&query.cursor, selection.window)?.position;
    let read = timeout(PLAYED_ROWS_TIMEOUT, read_before(&context, &selection, end)).await;
    Ok(Fragment(
        match read.unwrap_or_else(|_| Err(Failure::failed("the earlier records could not be read in time"))) {
            Ok(rows) => rows,
            Err(failure) => html! { tr { td.wrap colspan=(COLUMNS.len()) { (view::failure(&failure)) } } },
        },
    ))
}

/// Renders the clock and the counts. `early_end` says why the replay ended before its window did.
pub fn figures(window: Window, cursor: Cursor, clock: Timestamp, early_end: Option<&str>) -> Html {
    let percent = (window.fraction(clock) * 100.0).floor();
    html! {
        (view::stat("Replay clock (UTC)", view::timestamp(clock)))
        (view::stat("Progress", html! {
            @if let Some(reason) = early_end { (reason) } @else if clock == window.until { "Finished" } @else { (percent) " %" }
        }))
        (view::stat("Records played", thousands(cursor.played)))
        (view::stat(&format!("Left out (over {}/s)", RowLimiter::ROWS_PER_SECOND), thousands(cursor.left_out)))
    }
}

/// Renders the mark on the histogram.
pub fn playhead(window: Window, clock: Timestamp) -> Html {
    let x = format!("{:.2}%", window.fraction(clock) * 100.0);
    html! { svg aria-hidden="true" { rect width=(x) height="100%" {} line x1=(x) x2=(x) y2="100%" {} } }
}

impl Player {
    /// Collects the records that are due within one frame.
    async fn play_frame(&mut self) -> Result<Progress, Failure> {
        let source = self.selection.source(&self.context);
        let replay = match &mut self.replay {
            Some(replay) => replay,
            unbuilt => {
                self.held = self.selection.held_back(&self.context).await?;
                let builder =
                    self.selection.builder_from(&self.context.client, self.cursor.position.clock).await?;
                let (replay, has_deleted) =
                    selection::open(builder.speed(Speed::FlatOut).memory_bytes(MEMORY_BYTES)).await?;
                self.has_deleted = has_deleted;
                unbuilt.insert(replay)
            }
        };
        let deadline = Instant::now() + FRAME_INTERVAL;
        while Instant::now() < deadline {
            consume_budget().await;
            let record = match timeout_at(deadline, replay.next()).await {
                Err(_) => break,
                Ok(None) => return Ok(Progress::EndOfWindow),
                Ok(Some(Err(error @ ConsumeError::UnreadableBatch { .. }))) => {
                    self.problem =
                        Some(Failure::failed(error.to_string()).hint("the replay skipped this batch"));
                    continue;
                }
                Ok(Some(record)) => record?,
            };
            if !self.cursor.advance(position_after(&record, replay, self.selection.window)) {
                continue;
            }
            self.cursor.has_passed_held |= !self.held.is_empty();
            let decoded = source.decoder.decode(&record).await;
            self.undecoded.count(&decoded, &FilterArgs::default());
            if push_bounded(&mut self.due, Row::new(&record, &decoded), RowLimiter::ROWS_PER_SECOND) {
                self.displaced += 1;
            }
            if self.is_step {
                return Ok(Progress::Stopped);
            }
            if !std::mem::replace(&mut self.has_resumed, true) {
                replay.control().set_speed(self.selection.pace.speed).expect("the speed was checked");
            }
        }
        Ok(Progress::Playing)
    }

    /// A replay never goes back in time, so it cannot play the records that a commit has released behind its cursor.
    fn skip_notice(&self) -> Html {
        html! {
            @if self.may_have_skipped {
                p.notice.warning {
                    "This replay may have skipped records: an open transaction held them back while it passed their time. "
                    a href=(self.selection.address("/replay", None)) { "Play the window again" }
                }
            }
        }
    }

    /// Returns the frame's updates. The cursor travels with the rows, so the browser has both or neither.
    async fn draw(&mut self, progress: Progress) -> Result<Vec<Update>, Failure> {
        let drawn = self.limiter.admit(self.due.len(), Instant::now().into_std());
        let left_out = std::mem::take(&mut self.displaced) + (self.due.len() - drawn) as u64;
        self.cursor.left_out += left_out;
        let newest = self.due.iter().rev().take(drawn).collect();
        let newest = render_rows(&self.selection.source(&self.context), newest).await?;
        let rows = html! {
            (newest)
            // A gap that has grown gets a new row, and the style sheet hides the previous one.
            @if left_out > 0 {
                tr.left-out.grown[self.gap > 0] {
                    td.muted colspan=(COLUMNS.len()) { (counted(self.gap + left_out, "record")) " left out" }
                }
            }
        };
        self.gap = if drawn > 0 { 0 } else { self.gap + left_out };
        self.due.clear();
        let (window, cursor) = (self.selection.window, self.cursor);
        let running = self
            .replay
            .as_ref()
            .filter(|_| self.has_resumed)
            .and_then(|it| it.control().position().timestamp);
        let early_end = match progress {
            Progress::EndOfWindow if !self.held.is_empty() => Some("Held back"),
            Progress::EndOfWindow if self.is_window_open => Some("End of the log"),
            _ => None,
        };
        let clock = match progress {
            Progress::EndOfWindow if early_end.is_some() => cursor.position.clock,
            Progress::EndOfWindow => window.until,
            _ => running.unwrap_or(cursor.position.clock).min(Timestamp(window.until.0 - 1)),
        };
        let updates = [
            (drawn > 0 || left_out > 0).then(|| Update::new("rows", rows)),
            Some(Update::new("figures", figures(window, cursor, clock, early_end))),
            Some(Update::new("playhead", playhead(window, clock))),
            Some(Update::new(
                "notices",
                html! {
                    @if self.has_deleted { p.notice.warning { (DELETED_RECORDS) } }
                    (self.selection.held_back_notice(&self.held)) (self.skip_notice()) (self.undecoded)
                },
            )),
            self.problem.take().map(|problem| Update::new("problem", view::failure(&problem))),
        ];
        Ok(updates.into_iter().flatten().map(|update| update.with_cursor(cursor.to_string())).collect())
    }
}

async fn read_before(context: &Context, selection: &Selection, end: MergePosition) -> Result<Html, Failure> {
    let (client, source) = (&context.client, selection.source(context));
    // Widens the span until it has enough records, so that a busy window is not read from its start.
    let (mut from, mut span_ms) = (end.clock, 16);
    while from > selection.window.from {
        from = Timestamp(end.clock.0 - span_ms).max(selection.window.from);
        if timeline::measure(client, selection, Window { from, until: end.clock }).await?.records
            >= PLAYED_ROWS as u64
        {
            break;
        }
        span_ms *= 16;
    }
    let builder = selection.builder_from(client, from).await?;
    let (mut replay, _) = selection::open(builder.speed(Speed::FlatOut).memory_bytes(MEMORY_BYTES)).await?;
    let mut rows = VecDeque::new();
    while let Some(record) = replay.next().await {
        let record = match record {
            Err(ConsumeError::UnreadableBatch { .. }) => continue,
            record => record?,
        };
        if position_after(&record, &replay, selection.window) > end {
            break;
        }
        push_bounded(&mut rows, Row::new(&record, &source.decoder.decode(&record).await), PLAYED_ROWS);
        consume_budget().await;
    }
    render_rows(&source, rows.iter().rev().collect()).await
}

/// A record in the far future has no play time, and counts as played at the start of its window.
fn position_after(record: &ConsumedRecord, replay: &Replay, window: Window) -> MergePosition {
    MergePosition::after(record, replay.play_time().max(window.from))
}

/// Appends `row`, and returns whether the oldest row had to make room.
fn push_bounded(rows: &mut VecDeque<Row>, row: Row, rows_max: usize) -> bool {
    rows.push_back(row);
    rows.len() > rows_max && rows.pop_front().is_some()
}
