//! Confirmed changes that take long, such as a replay into a topic. Like a command in a terminal, a job continues without
//! its tab, until it ends or the user stops it.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use axum::extract::{Path, State};
use axum::response::Response;
use axum::routing::{get, post};
use maud::{Html, html};
use quire_base::tasks::spawn;
use quire_command::failure::Failure;
use quire_protocol::sync::lock;
use tokio::sync::watch;
use tokio::task::AbortHandle;

use crate::change::Outcome;
use crate::command_line::CommandLine;
use crate::context::{Context, Routes};
use crate::live::{self, Update};
use crate::view::{self, Fragment, Page, PageError, Section, Tone};

const RUNNING_MAX: usize = 8;
/// The number of jobs that are kept. A further job replaces the oldest one that has ended.
const KEPT_MAX: usize = 64;
const REFRESH_INTERVAL: Duration = Duration::from_millis(250);

/// All jobs, oldest first.
#[derive(Default)]
pub struct Jobs(Mutex<Vec<Arc<Job>>>);

/// A job's handle, through which its task reports progress and receives the request to stop.
pub struct Job {
    id: u64,
    section: Section,
    title: String,
    status: watch::Sender<Status>,
    task: OnceLock<AbortHandle>,
}

#[derive(Default)]
struct Status {
    progress: String,
    fraction_done: Option<f64>,
    details: Html,
    is_stop_requested: bool,
    continuation: Option<CommandLine>,
    result: Option<Result<String, Failure>>,
}

impl Jobs {
    /// Runs `work`, which returns a sentence about its result. The outcome leads to the job's page.
    pub fn start<F>(
        &self,
        section: Section,
        title: String,
        work: impl FnOnce(Arc<Job>) -> F,
    ) -> Result<Outcome, Failure>
    where
        F: Future<Output = Result<String, Failure>> + Send + 'static,
    {
        let mut jobs = self.lock();
        if jobs.iter().filter(|job| job.is_running()).count() >= RUNNING_MAX {
            return Err(
                Failure::failed(format!("{RUNNING_MAX} jobs are running")).hint("wait for one, or stop it")
            );
        }
        let id = jobs.last().map_or(1, |job| job.id + 1);
        if let Some(ended) = jobs.iter().position(|job| !job.is_running()).filter(|_| jobs.len() >= KEPT_MAX)
        {
            jobs.remove(ended);
        }
        let job =
            Arc::new(Job { id, section, title, status: watch::Sender::default(), task: OnceLock::new() });
        jobs.push(job.clone());
        let task = spawn(work(job.clone()));
        let address = job.address();
        job.task.get_or_init(|| task.abort_handle());
        spawn(async move {
            let result = task.await.unwrap_or_else(|error| Err(Failure::failed(error.to_string())));
            job.status.send_modify(|status| status.result = Some(result));
        });
        Ok(Outcome::done(String::new()).at(address))
    }

    /// Ends all jobs at once, without their pending work.
    pub fn abort_all(&self) {
        self.lock().iter().filter_map(|job| job.task.get()).for_each(AbortHandle::abort);
    }

    pub fn is_any_running(&self) -> bool {
        self.lock().iter().any(|job| job.is_running())
    }

    /// Renders a link to each running job.
    pub fn running_links(&self) -> Html {
        html! {
            @for job in self.lock().iter().filter(|job| job.is_running()) {
                p.notice { "Running: " a href=(job.address()) { (view::text(&job.title)) } }
            }
        }
    }

    fn find(&self, id: &str) -> Result<Arc<Job>, PageError> {
        let job = self.lock().iter().find(|job| id.parse() == Ok(job.id)).cloned();
        job.ok_or_else(|| PageError::not_found(format!("this console has no job {id}")))
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Job>>> {
        lock(&self.0)
    }
}

impl Job {
    /// Replaces the progress text. `fraction_done` is between 0 and 1, if it is known.
    pub fn report(&self, progress: String, fraction_done: Option<f64>) {
        self.status.send_modify(|status| (status.progress, status.fraction_done) = (progress, fraction_done));
    }

    /// Sets the command that does the rest of a stopped job's work. The page shows it with the result.
    pub fn set_continuation(&self, command: CommandLine) {
        self.status.send_modify(|status| status.continuation = Some(command));
    }

    /// Replaces the figures and tables below the progress. They remain after the job has ended.
    pub fn show_details(&self, details: Html) {
        self.status.send_modify(|status| status.details = details);
    }

    /// Returns once the user has asked the job to stop. The task then finishes its pending work and returns.
    pub async fn stop_requested(&self) {
        drop(self.status.subscribe().wait_for(|status| status.is_stop_requested).await);
    }

    fn is_running(&self) -> bool {
        self.status.borrow().result.is_none()
    }

    fn address(&self) -> String {
        format!("/jobs/{}", self.id)
    }

    fn updates(&self) -> [(&'static str, Html); 3] {
        let status = self.status.borrow();
        let progress = html! {
            @match &status.result {
                None => { progress value=[status.fraction_done] aria-label="Progress" {} p { (view::text(&status.progress)) } }
                Some(Ok(sentence)) => p {
                    (view::badge(Tone::Good, if status.is_stop_requested { "stopped" } else { "done" })) " "
                    (view::text(sentence))
                },
                Some(Err(failure)) => { p { (view::text(&status.progress)) } (view::failure(failure)) }
            }
            @if let Some(command) = &status.continuation { p.label { "This command continues the job" } (command) }
        };
        let controls = html! {
            @if status.result.is_none() {
                button type="button" hx-post={ (self.address()) "/stop" } hx-swap="none" disabled[status.is_stop_requested] { "Stop" }
            }
        };
        [("progress", progress), ("controls", controls), ("details", status.details.clone())]
    }
}

pub fn routes() -> Routes {
    Routes::new()
        .route("/jobs/{id}", get(page))
        .route("/jobs/{id}/events", get(events))
        .route("/jobs/{id}/stop", post(stop))
}

async fn page(State(context): State<Arc<Context>>, Path(id): Path<String>) -> Result<Page, PageError> {
    let job = context.jobs.find(&id)?;
    let [(_, progress), (_, controls), (_, details)] = job.updates();
    let body = html! {
        (view::heading(view::text(&job.title), html! { div data-region="controls" { (controls) } }))
        section.panel.padded data-region="progress" { (progress) }
        .stack data-region="details" { (details) }
        p.muted { "A job continues when this tab is closed. It ends when the console stops." }
    };
    Ok(Page::new(job.section, &job.title, body).with_stream(format!("{}/events", job.address())))
}

async fn events(State(context): State<Arc<Context>>, Path(id): Path<String>) -> Result<Response, PageError> {
    let job = context.jobs.find(&id)?;
    let render =
        move || std::future::ready(job.updates().map(|(name, content)| Update::new(name, content)).into());
    Ok(live::respond(&context, live::refresh(REFRESH_INTERVAL, render)))
}

async fn stop(State(context): State<Arc<Context>>, Path(id): Path<String>) -> Result<Fragment, PageError> {
    context.jobs.find(&id)?.status.send_modify(|status| status.is_stop_requested = true);
    Ok(Fragment(html! {}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_job_beyond_the_limit_is_refused_until_another_has_stopped() {
        let jobs = Jobs::default();
        let start = || {
            let work = async |job: Arc<Job>| {
                job.stop_requested().await;
                Ok("stopped".to_owned())
            };
            jobs.start(Section::Replay, "copy".into(), work).map(|outcome| outcome.address)
        };
        for id in 1..=RUNNING_MAX {
            assert_eq!(start(), Ok(Some(format!("/jobs/{id}"))));
        }
        assert!(start().is_err());
        let first = jobs.lock()[0].clone();
        first.status.send_modify(|status| status.is_stop_requested = true);
        drop(first.status.subscribe().wait_for(|status| status.result.is_some()).await);
        assert_eq!(start(), Ok(Some(format!("/jobs/{}", RUNNING_MAX + 1))));
    }
}
