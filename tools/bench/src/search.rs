//! Searches the highest rate that meets a limit on the p99, by bisection.
//!
//! The load first runs without a schedule, which gives a rate to start from. The search halves that rate until the limit is met.
//! A JVM can need a minute to warm up, so the rates that failed until then do not bound the result. The search climbs again until a
//! rate fails, and then narrows the gap between a rate that meets the limit and one that does not.

use quire_command::failure::Failure;
use quire_command::output;

use super::args::Plan;
use super::load::layout::Topics;
use super::repetitions::run_repetitions;
use super::report::{Machine, Run, Search, Step};
use super::run::Bench;
use super::{summary, table, verdict};

/// The search ends when the lowest rate that fails is at most this multiple of the highest that passes.
const RESOLUTION: f64 = 1.1;
/// Below this rate, a repetition of a few seconds has too few records for a p99.
const RATE_MIN: f64 = 20.0;
/// A repetition that the limit on its bytes has ended must have lasted this long.
const SECONDS_MIN: f64 = 2.5;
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
        let is_decided = |runs: &[Run]| match rate {
            Some(rate) => {
                2 * runs.iter().filter(|run| !meets_limit(run, rate, limit_us)).count()
                    >= settings.repeat as usize
            }
            None => true,
        };
        run_repetitions(&Bench { plan: &plan, ..bench.clone() }, topics, is_decided).await
    };

    let flat_out = measure(None).await?;
    let flat_out_rate = flat_out[0].produced.map_or(0.0, |produced| produced.records_per_second);
    // Records that fail at any rate end the search, and the report shows them.
    let is_broken = flat_out[0].failed > 0 || flat_out_rate == 0.0;
    let mut steps = Vec::new();
    let mut shown = flat_out;
    while !is_broken && let Some(rate) = next_rate(&steps, flat_out_rate, settings.rate) {
        let runs = measure(Some(rate)).await?;
        let step = summarize(&runs, rate, limit_us, settings.repeat);
        output::note(&table::format_step(&step, limit_us));
        let has_any_met = steps.iter().any(|step: &Step| step.meets_limit);
        if settings.rate.map_or(step.meets_limit || !has_any_met, |required| required == rate) {
            shown = runs;
        }
        steps.push(step);
    }

    let steps = sort_without_outdated(steps);
    let highest_rate = steps.iter().rfind(|step| step.meets_limit).map(|step| step.rate);
    let beyond = steps.iter().find(|step| Some(step.rate) > highest_rate);
    let search = Search {
        flat_out_rate,
        highest_rate,
        is_carried: settings
            .rate
            .map(|required| steps.iter().any(|step| step.rate == required && step.meets_limit)),
        headroom: highest_rate.zip(settings.rate).map(|(highest, required)| highest / required),
        is_client_limit: beyond
            .is_some_and(|step| verdict::is_client_limit(step.client_cores, settings, machine)),
        steps,
    };
    Ok((search, shown))
}

/// Returns the rate to try next, or `None` once the search has ended.
fn next_rate(steps: &[Step], flat_out_rate: f64, required: Option<f64>) -> Option<f64> {
    if steps.is_empty() && required.is_some() {
        return required;
    }
    let (cold, steps) = steps.split_at(count_cold(steps));
    let rates =
        |meets_limit| steps.iter().filter(move |step| step.meets_limit == meets_limit).map(|step| step.rate);
    let failed = rates(false).reduce(f64::min);
    let next = match (rates(true).reduce(f64::max), failed) {
        (None, _) => {
            let above = failed.unwrap_or(f64::INFINITY).min(flat_out_rate);
            let next = (above / if steps.len() < HALVINGS_MAX { 2.0 } else { 4.0 }).max(RATE_MIN);
            failed.is_none_or(|failed| next < failed).then_some(next)?
        }
        (Some(passed), Some(failed)) if failed <= passed * RESOLUTION => {
            // The required rate ran first, so it may have failed only because the cluster was cold.
            return required.filter(|&rate| rate <= passed && steps.iter().all(|step| step.rate != rate));
        }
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

/// Returns how many steps failed before the first one that met the limit, or 0 if none has met it.
fn count_cold(steps: &[Step]) -> usize {
    steps.iter().position(|step| step.meets_limit).unwrap_or(0)
}

/// Sorts the steps by rate, and drops each early failure that a later step has repeated or surpassed.
fn sort_without_outdated(mut steps: Vec<Step>) -> Vec<Step> {
    let warm = steps.split_off(count_cold(&steps));
    steps.retain(|cold| {
        !warm.iter().any(|step| step.rate == cold.rate || (step.meets_limit && step.rate > cold.rate))
    });
    steps.extend(warm);
    steps.sort_by(|a, b| a.rate.total_cmp(&b.rate));
    steps
}

fn round_to_three_digits(rate: f64) -> f64 {
    let digits_dropped = rate.log10().floor() as i32 - 2;
    let unit = 10f64.powi(digits_dropped.abs());
    if digits_dropped >= 0 { (rate / unit).round() * unit } else { (rate * unit).round() / unit }
}

fn meets_limit(run: &Run, rate: f64, limit_us: f64) -> bool {
    run.failed == 0
        && !is_too_short(run)
        && verdict::has_carried(run, rate)
        && verdict::limited_latency(run).is_some_and(|latency| latency.p99_us <= limit_us)
}

/// A short burst builds up no backlog, and so would meet the limit at too high a rate.
fn is_too_short(run: &Run) -> bool {
    run.is_cut_short && run.seconds < SECONDS_MIN
}

fn summarize(runs: &[Run], rate: f64, limit_us: f64, repeat: u32) -> Step {
    let median = |figure: &dyn Fn(&Run) -> Option<f64>| {
        Some(summary::spread(&Vec::from_iter(runs.iter().filter_map(figure)))?.median)
    };
    Step {
        rate,
        p50_us: median(&|run| Some(verdict::limited_latency(run)?.p50_us)),
        p99_us: median(&|run| Some(verdict::limited_latency(run)?.p99_us)),
        client_cores: median(&|run| Some(run.client.cpu_seconds / run.seconds)).unwrap_or(0.0),
        is_cut_short: runs.iter().any(is_too_short),
        meets_limit: 2 * runs.iter().filter(|run| meets_limit(run, rate, limit_us)).count() > repeat as usize,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Searches a cluster that meets the limit up to `capacity`, but misses it in the first `cold_steps` steps.
    fn search(capacity: f64, flat_out_rate: f64, required: Option<f64>, cold_steps: usize) -> Vec<Step> {
        let mut steps = Vec::new();
        while let Some(rate) = next_rate(&steps, flat_out_rate, required) {
            steps.push(Step {
                rate,
                p50_us: None,
                p99_us: None,
                client_cores: 0.0,
                is_cut_short: false,
                meets_limit: rate <= capacity && steps.len() >= cold_steps,
            });
            assert!(steps.len() <= 25, "{steps:?}");
        }
        steps
    }

    #[test]
    fn a_limit_that_no_rate_meets_ends_at_the_lowest_rate() {
        let rates = Vec::from_iter(search(0.0, 100_000.0, None, 0).iter().map(|step| step.rate));
        assert_eq!(rates, [50_000.0, 25_000.0, 12_500.0, 3130.0, 783.0, 196.0, 49.0, 20.0]);
    }

    #[test]
    fn rates_that_a_cold_cluster_missed_do_not_bound_the_result() {
        for required in [None, Some(5000.0)] {
            let steps = sort_without_outdated(search(12_000.0, 16_700.0, required, 4));

            assert!(steps.iter().all(|step| step.meets_limit == (step.rate <= 12_000.0)), "{steps:?}");
            assert!(
                steps.iter().any(|step| step.meets_limit && step.rate * RESOLUTION > 12_000.0),
                "{steps:?}"
            );
            assert!(
                required.is_none_or(|required| steps.iter().any(|step| step.rate == required)),
                "{steps:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn the_highest_rate_is_found_within_the_resolution(
            capacity in 20.0..2e6f64,
            cold_share in 0.2..20.0f64,
            required in prop::option::of(0.5..1e7f64),
        ) {
            let steps = search(capacity, capacity * cold_share, required, 0);
            let highest = steps.iter().filter(|step| step.meets_limit).map(|step| step.rate).fold(0.0, f64::max);
            prop_assert!(highest <= capacity && capacity < highest * RESOLUTION, "{steps:?}");
            prop_assert!(required.is_none_or(|required| steps[0].rate == required));
        }
    }
}
