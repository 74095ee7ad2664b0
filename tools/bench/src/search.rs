//! Searches the highest rate that meets a limit on the p99, by bisection.
//!
//! The load first runs without a schedule, which gives a rate to start from. The search halves that rate until the limit is met.
//! A JVM can need a minute to warm up, so the rates that failed until then do not bound the result. The search climbs again until a
//! rate fails, and then narrows the gap between a rate that meets the limit and one that does not.
//!
//! A required rate runs first, and only once: its result is the answer, and a miss bounds the search. No other load is sent unless
//! `--headroom` asks for it, because the cluster may be in use.

use quire_command::failure::Failure;
use quire_command::output;

use super::args::Plan;
use super::load::layout::Topics;
use super::repetitions::run_repetitions;
use super::report::{Machine, Run, Search, Settings, Step};
use super::run::Bench;
use super::{summary, table, verdict};

/// The search ends when the lowest rate that fails is at most this multiple of the highest that passes.
const RESOLUTION: f64 = 1.1;
/// Below this rate, a repetition of a few seconds has too few records for a p99.
const RATE_MIN: f64 = 20.0;
/// If this many rates have missed the limit, it is mostly too low for any load, so the search descends faster.
const HALVINGS_MAX: usize = 3;

/// Runs the search. Returns its result, and the repetitions at the requested rate, or else at the highest one.
///
/// # Errors
/// If a repetition cannot be run.
pub async fn run(
    bench: &Bench<'_>,
    limit_us: f64,
    machine: &Machine,
    topics: &mut Option<Topics>,
) -> Result<(Search, Vec<Run>), Failure> {
    let settings = &bench.plan.settings;
    let mut measure = async |rate: Option<f64>| {
        output::note(&rate.map_or("flat out".to_owned(), verdict::per_second));
        let mut plan = Plan::clone(bench.plan);
        plan.settings.rate = rate;
        let is_decided = |runs: &[Run]| {
            rate.is_none_or(|rate| {
                runs.iter().any(|run| verdict::miss(run, settings, rate, limit_us).is_some())
            })
        };
        let runs = run_repetitions(&Bench { plan: &plan, ..bench.clone() }, topics, is_decided).await?;
        let step = rate.map(|rate| summarize(&runs, settings, rate, limit_us));
        if let Some(step) = &step {
            output::note(&table::format_step(step, limit_us));
        }
        Ok::<_, Failure>((runs, step))
    };

    let mut state = SearchState::default();
    while let Some(load) = state.next_load(settings) {
        let (runs, step) = measure(load).await?;
        state.record(settings, runs, step);
    }
    Ok(state.finish(settings, machine))
}

/// The measurements of a search so far.
#[derive(Default)]
struct SearchState {
    flat_out_rate: Option<f64>,
    steps: Vec<Step>,
    /// The repetitions that the report shows.
    shown: Vec<Run>,
    /// Whether `shown` has a fault that no other rate would cure, so that the search has no result.
    is_broken: bool,
}

impl SearchState {
    /// Returns the next load: a rate, or `Some(None)` for flat out. Returns `None` once the search has ended.
    fn next_load(&self, settings: &Settings) -> Option<Option<f64>> {
        if self.is_broken {
            return None;
        }
        let start = match (settings.rate, self.steps.first()) {
            (Some(required), None) => return Some(Some(required)),
            (Some(_), Some(_)) if !settings.searches_headroom => return None,
            (Some(required), Some(first)) if !first.meets_limit => Some(required),
            _ => self.flat_out_rate,
        };
        match start {
            Some(start) => next_rate(&self.steps, start, count_cold(&self.steps, settings.rate)).map(Some),
            None => Some(None),
        }
    }

    /// Adds the repetitions of a load. A flat-out load has no step.
    fn record(&mut self, settings: &Settings, runs: Vec<Run>, step: Option<Step>) {
        self.is_broken = runs.iter().any(|run| run.is_degraded(settings) || run.is_unclean());
        let is_shown = match step {
            Some(_) if settings.rate.is_some() => self.steps.is_empty(),
            Some(step) => step.meets_limit || !self.steps.iter().any(|step| step.meets_limit),
            None => {
                let rate = runs[0].produced.map_or(0.0, |produced| produced.records_per_second);
                self.flat_out_rate = Some(rate);
                self.is_broken |= runs[0].failed > 0 || rate == 0.0;
                self.steps.is_empty()
            }
        };

        self.steps.extend(step);
        if is_shown || self.is_broken {
            self.shown = runs;
        }
    }

    fn finish(self, settings: &Settings, machine: &Machine) -> (Search, Vec<Run>) {
        let is_carried =
            settings.rate.map(|_| !self.is_broken && self.steps.first().is_some_and(|step| step.meets_limit));
        let cold = count_cold(&self.steps, settings.rate);
        let (steps, cold_rates) = sort_without_outdated(self.steps, cold);
        let highest_met = steps.iter().rfind(|step| step.meets_limit).map(|step| step.rate);
        let beyond = steps.iter().find(|step| Some(step.rate) > highest_met);

        let has_searched = !self.is_broken && (settings.rate.is_none() || settings.searches_headroom);
        let highest_rate = if has_searched { highest_met } else { None };
        let search = Search {
            flat_out_rate: self.flat_out_rate,
            highest_rate,
            is_carried,
            headroom: highest_rate.zip(settings.rate).map(|(highest, required)| highest / required),
            is_client_limit: beyond
                .is_some_and(|step| verdict::is_client_limit(step.client_cores, settings, machine)),
            steps,
            cold_rates,
        };
        (search, self.shown)
    }
}

/// Returns the rate to try next, or `None` once the search has ended. The first `cold` steps bound nothing.
fn next_rate(steps: &[Step], flat_out_rate: f64, cold: usize) -> Option<f64> {
    let (cold, steps) = steps.split_at(cold);
    let rates =
        |meets_limit| steps.iter().filter(move |step| step.meets_limit == meets_limit).map(|step| step.rate);
    let failed = rates(false).reduce(f64::min);
    let next = match (rates(true).reduce(f64::max), failed) {
        (None, _) => {
            let above = failed.unwrap_or(f64::INFINITY).min(flat_out_rate);
            let next = (above / if steps.len() < HALVINGS_MAX { 2.0 } else { 4.0 }).max(RATE_MIN);
            failed.is_none_or(|failed| next < failed).then_some(next)?
        }
        (Some(passed), Some(failed)) if failed <= passed * RESOLUTION => return None,
        (Some(passed), Some(failed)) => (passed * failed).sqrt(),
        // A schedule can beat the flat-out run, which may have met a cold broker. So only a rate that fails ends the search.
        (Some(passed), None) if passed * 2.0 < flat_out_rate * RESOLUTION => {
            if cold.is_empty() {
                (passed * 2.0).max(flat_out_rate / 2.0)
            } else {
                passed * 2.0
            }
        }
        (Some(passed), None) => passed * 1.5,
    };
    Some(round_to_three_digits(next))
}

/// Returns how many steps failed before the first one that met the limit. It is 0 if none has met it, and with a required rate.
fn count_cold(steps: &[Step], required: Option<f64>) -> usize {
    if required.is_some() { 0 } else { steps.iter().position(|step| step.meets_limit).unwrap_or(0) }
}

/// Sorts the steps by rate. Removes each of the first `cold` that a later step has repeated or surpassed, and returns those rates too.
fn sort_without_outdated(mut steps: Vec<Step>, cold: usize) -> (Vec<Step>, Vec<f64>) {
    let warm = steps.split_off(cold);
    let is_outdated = |cold: &mut Step| {
        warm.iter().any(|step| step.meets_limit && step.rate >= cold.rate || step.rate == cold.rate)
    };
    let outdated = steps.extract_if(.., is_outdated).map(|step| step.rate).collect();
    steps.extend(warm);
    steps.sort_by(|a, b| a.rate.total_cmp(&b.rate));
    (steps, outdated)
}

fn round_to_three_digits(rate: f64) -> f64 {
    let digits_dropped = rate.log10().floor() as i32 - 2;
    let unit = 10f64.powi(digits_dropped.abs());
    if digits_dropped >= 0 { (rate / unit).round() * unit } else { (rate * unit).round() / unit }
}

fn summarize(runs: &[Run], settings: &Settings, rate: f64, limit_us: f64) -> Step {
    let spread = |figure: &dyn Fn(&Run) -> Option<f64>| {
        summary::spread(&Vec::from_iter(runs.iter().filter_map(figure)))
    };
    Step {
        rate,
        p50_us: spread(&|run| Some(verdict::limited_latency(run)?.p50_us)).map(|p50| p50.median),
        p99_us: spread(&|run| Some(verdict::limited_latency(run)?.p99_us)).map(|p99| p99.max),
        client_cores: spread(&|run| Some(run.client.cpu_seconds / run.seconds))
            .map_or(0.0, |cores| cores.median),
        is_cut_short: runs.iter().any(verdict::is_too_short),
        is_throttled: runs.iter().any(|run| run.throttled_by.is_some()),
        meets_limit: runs.iter().all(|run| verdict::miss(run, settings, rate, limit_us).is_none()),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::sample;

    const LIMIT_US: f64 = 20_000.0;

    /// Runs a search in which `measure` gives each load's repetitions. Returns the loads in their order, and the result.
    fn drive(
        settings: &Settings,
        mut measure: impl FnMut(Option<f64>) -> Vec<Run>,
    ) -> (Vec<Option<f64>>, Search) {
        let mut state = SearchState::default();
        let mut loads = Vec::new();
        while let Some(load) = state.next_load(settings) {
            let runs = measure(load);
            let step = load.map(|rate| summarize(&runs, settings, rate, LIMIT_US));
            state.record(settings, runs, step);
            loads.push(load);
            assert!(state.steps.len() <= 25, "{loads:?}");
        }
        (loads, state.finish(settings, &sample::report("T", &[]).machine).0)
    }

    fn run_at(rate: f64, meets_limit: bool) -> Run {
        let mut run = sample::run(rate.ceil());
        run.latencies[0].p99_us = if meets_limit { LIMIT_US } else { 1.2e6 };
        run
    }

    /// Searches a cluster that meets the limit up to `capacity`, but misses it in the first `cold_steps` steps.
    fn search(
        capacity: f64,
        flat_out_rate: f64,
        required: Option<f64>,
        cold_steps: usize,
    ) -> (Vec<Option<f64>>, Search) {
        let settings =
            Settings { rate: required, searches_headroom: required.is_some(), ..sample::settings() };
        let mut steps = 0;
        drive(&settings, |load| {
            let Some(rate) = load else { return vec![sample::run(flat_out_rate)] };
            steps += 1;
            vec![run_at(rate, rate <= capacity && steps > cold_steps)]
        })
    }

    #[test]
    fn a_required_rate_is_the_only_load_and_must_hold_in_every_repetition() {
        let settings = Settings { rate: Some(5000.0), ..sample::settings() };
        for is_second_within in [true, false] {
            let runs = [true, is_second_within, true].map(|meets_limit| run_at(5000.0, meets_limit));
            let (loads, search) = drive(&settings, |_| runs.to_vec());

            assert_eq!(loads, [Some(5000.0)]);
            assert_eq!((search.is_carried, search.highest_rate), (Some(is_second_within), None));
            assert_eq!(search.steps[0].p99_us, Some(runs[1].latencies[0].p99_us));
        }
    }

    #[test]
    fn a_missed_required_rate_is_neither_tried_again_nor_exceeded() {
        let (loads, search) = search(12_000.0, 16_700.0, Some(5000.0), 1);
        assert_eq!(search.is_carried, Some(false));
        assert!(loads[1..].iter().all(|load| load.is_some_and(|rate| rate < 5000.0)), "{loads:?}");
    }

    #[test]
    fn a_missing_replica_or_an_altered_record_at_any_rate_leaves_no_result() {
        let settings = Settings { replicas: 3, ..sample::settings() };
        let faults: [fn(&mut Run); 2] =
            [|run| run.in_sync_replicas_min = Some(2), |run| run.verification = Some(Default::default())];
        for fault in faults {
            let (loads, search) = drive(&settings, |load| {
                let mut run = run_at(load.unwrap_or(1000.0), true);
                if load > Some(500.0) {
                    fault(&mut run);
                }
                vec![run]
            });
            assert_eq!((loads.len(), search.highest_rate), (3, None), "{loads:?}");
        }
    }

    #[test]
    fn a_limit_that_no_rate_meets_ends_at_the_lowest_rate() {
        let rates = Vec::from_iter(search(0.0, 100_000.0, None, 0).0.into_iter().flatten());
        assert_eq!(rates, [50_000.0, 25_000.0, 12_500.0, 3130.0, 783.0, 196.0, 49.0, 20.0]);
    }

    #[test]
    fn rates_that_a_cold_cluster_missed_are_reported_and_do_not_bound_the_result() {
        let (_, Search { steps, cold_rates, .. }) = search(12_000.0, 16_700.0, None, 4);

        assert!(steps.iter().all(|step| step.meets_limit == (step.rate <= 12_000.0)), "{steps:?}");
        assert!(steps.iter().any(|step| step.meets_limit && step.rate * RESOLUTION > 12_000.0), "{steps:?}");
        assert_eq!(cold_rates.len(), 4);
    }

    proptest! {
        #[test]
        fn the_highest_rate_is_found_within_the_resolution(
            capacity in 20.0..2e6f64,
            cold_share in 0.2..20.0f64,
            required in prop::option::of(0.5..1e7f64),
        ) {
            let (loads, search) = search(capacity, capacity * cold_share, required, 0);
            let highest = search.highest_rate.unwrap_or(0.0);
            prop_assert!(highest <= capacity && capacity < highest * RESOLUTION, "{loads:?}");
            prop_assert_eq!(loads[0], required);
        }
    }
}
