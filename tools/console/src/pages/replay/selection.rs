//! The topic, window and pace of a replay, as an address, a form and a command carry them.

use std::time::Duration;

use maud::{Html, html};
use quire_client::{
    Client, ConsumeError, ConsumedRecord, Position, Replay, ReplayBuilder, Speed, TimeRange, Timestamp,
};
use quire_command::failure::Failure;
use quire_command::replay::speed::{parse_speed, show_speed, speed_factor};
use quire_command::time;
use serde::{Deserialize, Serialize};

use super::cursor::Cursor;
use super::timeline;
use crate::command_line::CommandLine;
use crate::context::Context;
use crate::pages::records::{HeldBack, ReadAs, Reading, TopicSource};
use crate::{address, view};

const MINUTE_MS: i64 = 60_000;
const HOUR_MS: i64 = 60 * MINUTE_MS;
/// The start of the year 9999. A later time could not be written into an address or a command.
const TIME_MS_MAX: i64 = 253_370_764_800_000;
const SPEEDS: [f64; 5] = [1.0, 10.0, 60.0, 600.0, 3600.0];
/// An hour plays in a minute.
const SPEED_DEFAULT: Speed = Speed::Times(60.0);
const FLAT_OUT: &str = "flat-out";
/// The longest wait for a record when silences are skipped.
const GAP_MAX: Duration = Duration::from_millis(500);

/// The parameters of the page, its fragments and its stream.
#[derive(Debug, Default, Clone, Serialize, Deserialize)]
#[serde(default)]
pub struct Query {
    pub topic: String,
    pub from: String,
    pub length: String,
    pub speed: String,
    pub skip: Option<bool>,
    pub uncommitted: Option<bool>,
    pub key_as: Option<ReadAs>,
    pub value_as: Option<ReadAs>,
    pub cursor: String,
    /// Plays from the cursor at once. Without it, an address with a cursor opens paused.
    pub play: Option<bool>,
    pub step: Option<bool>,
}

/// The records with timestamps from `from` up to, but not including, `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    pub from: Timestamp,
    pub until: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Pace {
    pub speed: Speed,
    pub skips_silences: bool,
}

/// A checked [`Query`].
#[derive(Debug, Clone, PartialEq)]
pub struct Selection {
    pub topic: String,
    pub window: Window,
    pub pace: Pace,
    pub reading: Reading,
}

impl Query {
    pub fn reading(&self) -> Reading {
        Reading { uncommitted: self.uncommitted, key_as: self.key_as, value_as: self.value_as }
    }

    pub fn length_ms(&self) -> Result<i64, Failure> {
        if self.length.is_empty() {
            return Ok(HOUR_MS);
        }
        match time::parse_duration(&self.length)
            .map_err(|why| Failure::usage(why).context("length"))?
            .as_millis()
        {
            0 => Err(Failure::usage("length: a window lasts at least 1ms")),
            length => Ok(length.min(TIME_MS_MAX as u128) as i64),
        }
    }

    pub fn pace(&self) -> Result<Pace, Failure> {
        let speed = match self.speed.as_str() {
            "" => SPEED_DEFAULT,
            FLAT_OUT => Speed::FlatOut,
            factor => Speed::Times(
                parse_speed(factor)
                    .map_err(|_| Failure::usage("speed: write a number above 0, such as 10 or 0.5"))?,
            ),
        };
        Ok(Pace { speed, skips_silences: self.skip == Some(true) })
    }

    pub fn selection(&self, now: Timestamp) -> Result<Selection, Failure> {
        let Ok(Position::Timestamp(from)) = Position::parse(&self.from, now) else {
            return Err(Failure::usage(format!("from: \"{}\" is not a time", self.from))
                .hint("write 2013-06-13T08:00Z or 2h ago, or leave it empty for the last records"));
        };
        Ok(Selection {
            topic: self.topic.clone(),
            window: Window::new(from.0, self.length_ms()?),
            pace: self.pace()?,
            reading: self.reading(),
        })
    }
}

impl Window {
    /// Moves and shortens the window as far as needed to lie between 1970 and [`TIME_MS_MAX`].
    pub fn new(from_ms: i64, length_ms: i64) -> Window {
        let from = from_ms.clamp(0, TIME_MS_MAX - 1);
        Window {
            from: Timestamp(from),
            until: Timestamp(from.saturating_add(length_ms).clamp(from + 1, TIME_MS_MAX)),
        }
    }

    /// Returns the window that ends with the minute of `last`, or with `last` itself if it is shorter than a minute.
    pub fn ending_with(last: Timestamp, length_ms: i64) -> Window {
        let unit = if length_ms < MINUTE_MS { 1 } else { MINUTE_MS };
        Window::new((last.0.clamp(0, TIME_MS_MAX) / unit + 1) * unit - length_ms, length_ms)
    }

    /// Returns the whole hours that include both times.
    pub fn covering(first: Timestamp, last: Timestamp) -> Window {
        let [first, last] = [first, last].map(|time| time.0.clamp(0, TIME_MS_MAX) / HOUR_MS);
        Window::new(first * HOUR_MS, (last + 1 - first) * HOUR_MS)
    }

    pub fn times(self) -> TimeRange {
        TimeRange { from: Some(self.from), until: Some(self.until) }
    }

    pub fn length_ms(self) -> i64 {
        self.until.0 - self.from.0
    }

    pub fn shifted(self, windows: i64) -> Window {
        Window::new(self.from.0 + windows * self.length_ms(), self.length_ms())
    }

    /// Returns where `time` lies in the window, from 0 to 1.
    pub fn fraction(self, time: Timestamp) -> f64 {
        (time.0.saturating_sub(self.from.0) as f64 / self.length_ms() as f64).clamp(0.0, 1.0)
    }
}

impl Pace {
    pub const FLAT_OUT: Pace = Pace { speed: Speed::FlatOut, skips_silences: false };

    /// Renders the form fields `speed` and `skip`.
    pub fn fields(self) -> Html {
        let mut speeds: Vec<_> = SPEEDS.map(Speed::Times).into_iter().chain([Speed::FlatOut]).collect();
        if !speeds.contains(&self.speed) {
            speeds.insert(0, self.speed);
        }
        html! {
            (view::field("Speed", html! { select name="speed" {
                @for speed in speeds { option value=(encode_speed(speed)) selected[speed == self.speed] { (show_speed(speed)) } }
            } }))
            label.check { input type="checkbox" name="skip" value="true" checked[self.skips_silences]; "Skip silences" }
        }
    }

    pub fn gap_max(self) -> Option<Duration> {
        (self.skips_silences && self.speed != Speed::FlatOut).then_some(GAP_MAX)
    }
}

impl Selection {
    pub fn with_window(&self, window: Window) -> Selection {
        Selection { window, ..self.clone() }
    }

    pub fn query(&self) -> Query {
        Query {
            topic: self.topic.clone(),
            from: time::show(self.window.from),
            length: time::format_exact(Duration::from_millis(self.window.length_ms() as u64)),
            speed: encode_speed(self.pace.speed),
            skip: self.pace.skips_silences.then_some(true),
            uncommitted: self.reading.uncommitted,
            key_as: self.reading.key_as,
            value_as: self.reading.value_as,
            ..Query::default()
        }
    }

    pub fn address(&self, path: &str, cursor: Option<Cursor>) -> String {
        let cursor = cursor.map(|cursor| cursor.to_string()).unwrap_or_default();
        address::with_query(path, &Query { cursor, ..self.query() })
    }

    pub fn source<'a>(&'a self, context: &'a Context) -> TopicSource<'a> {
        TopicSource::new(context, &self.topic, self.reading)
    }

    /// Finds the open transactions that end the window early.
    pub async fn held_back(&self, context: &Context) -> Result<HeldBack, Failure> {
        let partitions = timeline::partitions(&context.client, &self.topic).await?;
        HeldBack::find(
            &self.source(context),
            partitions,
            Position::Timestamp(self.window.from),
            Position::Timestamp(self.window.until),
        )
        .await
    }

    pub fn held_back_notice(&self, held: &HeldBack) -> Html {
        held.notice(
            &self.topic,
            &address::with_query("/replay", &Query { uncommitted: Some(true), ..self.query() }),
        )
    }

    pub fn builder(&self, client: &Client) -> ReplayBuilder {
        let Window { from, until } = self.window;
        let builder = client
            .replay()
            .topic(&self.topic)
            .speed(self.pace.speed)
            .isolation_level(self.reading.isolation());
        let builder = builder.from(Position::Timestamp(from)).until(Position::Timestamp(until));
        self.pace.gap_max().into_iter().fold(builder, ReplayBuilder::max_gap)
    }

    /// Visits the records of the window without pauses. Like a replay, it passes over unreadable batches.
    pub async fn read_all(
        &self,
        client: &Client,
        mut visit: impl FnMut(&ConsumedRecord),
    ) -> Result<(), Failure> {
        let (mut replay, _) = open(self.builder(client).speed(Speed::FlatOut)).await?;
        while let Some(record) = replay.next().await {
            tokio::task::coop::consume_budget().await;
            match record {
                Err(ConsumeError::UnreadableBatch { .. }) => {}
                record => visit(&record?),
            }
        }
        Ok(())
    }

    /// Returns a builder that skips most records before `clock`, and none whose play time is `clock` or later.
    pub async fn builder_from(&self, client: &Client, clock: Timestamp) -> Result<ReplayBuilder, Failure> {
        if clock <= self.window.from {
            return Ok(self.builder(client));
        }
        let positions = timeline::partitions(client, &self.topic).await?;
        let positions =
            Vec::from_iter(positions.into_iter().map(|partition| (partition, Position::Timestamp(clock))));
        let starts =
            client.admin().list_offsets_with(&self.topic, positions, self.reading.isolation()).await?;
        Ok(self.builder(client).start_offsets(starts.iter().map(|start| (start.partition, start.offset))))
    }

    pub fn command(&self, context: &Context) -> CommandLine {
        let Window { from, until } = self.window;
        self.command_with(context, vec![("--from", time::show(from)), ("--until", time::show(until))])
    }

    /// Returns the command with these options in place of the window.
    pub fn command_with(&self, context: &Context, range: Vec<(&str, String)>) -> CommandLine {
        let command = CommandLine::new(&context.options.choice, "replay").argument(&self.topic);
        range
            .into_iter()
            .fold(command, |command, (name, value)| command.option(name, value))
            .optional("--speed", speed_factor(self.pace.speed))
            .flag("--flat-out", self.pace.speed == Speed::FlatOut)
            .optional("--max-gap", self.pace.gap_max().map(time::format_exact))
    }
}

/// Starts a replay at the records that remain. Also returns whether records of its start were deleted.
pub async fn open(builder: ReplayBuilder) -> Result<(Replay, bool), Failure> {
    let mut replay = builder.build().await?;
    let mut has_deleted = false;
    while let Some(error) = replay.take_start_error() {
        replay.recover(error)?;
        has_deleted = true;
    }
    Ok((replay, has_deleted))
}

fn encode_speed(speed: Speed) -> String {
    speed_factor(speed).map_or(FLAT_OUT.to_owned(), |factor| factor.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::params;

    fn parse(query: &str) -> Result<Selection, Failure> {
        params::parse::<Query>(query)?.selection(Timestamp(10 * HOUR_MS))
    }

    #[test]
    fn every_selection_survives_its_own_address() {
        for query in [
            "from=2h",
            "from=2h&uncommitted=true&key_as=none&value_as=int64",
            "from=2013-06-13&length=1500ms&speed=0.5&skip=true",
            "from=1900-01-01&speed=flat-out",
            "from=9999-06-01&length=9999999d",
        ] {
            let selection = parse(&format!("topic=t&{query}")).expect(query);
            for selection in
                [-1, 0, 1].map(|windows| selection.with_window(selection.window.shifted(windows)))
            {
                assert_eq!(parse(&selection.address("", None)[1..]), Ok(selection), "{query}");
            }
        }
        for query in ["from=17", "from=end", "from=2h&length=0", "from=2h&length=5", "from=2h&speed=0"] {
            assert!(parse(query).is_err(), "{query}");
        }
    }

    #[test]
    fn derived_windows_include_the_last_record() {
        let last = Timestamp(5 * HOUR_MS);
        assert_eq!(Window::ending_with(last, HOUR_MS), Window::new(4 * HOUR_MS + MINUTE_MS, HOUR_MS));
        assert_eq!(Window::ending_with(last, 1000), Window::new(last.0 - 999, 1000));
        assert_eq!(Window::covering(Timestamp(HOUR_MS + 7), last), Window::new(HOUR_MS, 5 * HOUR_MS));
    }
}
