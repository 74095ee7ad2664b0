//! The arguments of `quire replay`.

use quire_command::flags::HeaderArg;

use super::*;

fn parse_args(line: &str) -> Result<ReplayArgs, clap::Error> {
    #[derive(clap::Parser)]
    struct Wrapper {
        #[command(flatten)]
        args: ReplayArgs,
    }
    <Wrapper as clap::Parser>::try_parse_from(line.split(' ')).map(|wrapper| wrapper.args)
}

#[test]
fn the_pace_is_the_recorded_one_unless_another_is_asked_for() {
    for (line, speed) in [
        ("replay t", Speed::Recorded),
        ("replay t --speed 10", Speed::Times(10.0)),
        ("replay t --speed 3,600x", Speed::Times(3600.0)),
        ("replay t -s 0.5×", Speed::Times(0.5)),
        ("replay t --speed 0,5", Speed::Times(0.5)),
        ("replay t --flat-out", Speed::FlatOut),
        ("replay t --rate 100", Speed::FlatOut),
        ("replay t --rate 100 --speed 2", Speed::Times(2.0)),
        ("replay t --to-origin", Speed::FlatOut),
        ("replay t --to-origin --speed 2", Speed::Times(2.0)),
        ("replay t --to-origin --speed 2 --dry-run", Speed::FlatOut),
    ] {
        assert_eq!(parse_args(line).expect("valid").speed(), speed, "{line}");
    }
}

#[test]
fn invalid_flags_are_usage_errors() {
    for line in [
        "replay t --speed 0",
        "replay t --speed -1",
        "replay t --speed nan",
        "replay t --speed inf",
        "replay t --speed fast",
        "replay t --speed 2 --flat-out",
        "replay t --rate 0",
        "replay t --keep-timestamps",
        "replay t --max-gap 5",
        "replay t --max-gap -5s",
        "replay t --header carrier",
        "replay t --header =UA",
        "replay t --into-profile p",
        "replay t --partitioner keep",
        "replay t --to-origin --partitioner keep",
        "replay t --into u --format %s",
        "replay t --json --format %s",
        "replay t -n 0",
        "replay t --overwrite-keys",
        "replay t --to-origin --into u",
        "replay t --to-origin --uncommitted",
        "replay t --to-origin --into-profile p",
        "replay t --to-origin --format %s",
    ] {
        assert!(parse_args(line).is_err(), "{line}");
    }
    let header: HeaderArg = "query=a=b".parse().expect("the first = counts");
    assert_eq!((header.name.as_str(), header.value.as_str()), ("query", "a=b"));
}

#[test]
fn speed_keys_step_through_1_2_5() {
    let speeds = |mut speed: Speed, is_faster: bool, presses: usize| -> Vec<Speed> {
        let press = |_| {
            speed = next_speed(speed, is_faster);
            speed
        };
        (0..presses).map(press).collect()
    };
    let times = |factors: [f64; 3]| factors.map(Speed::Times).to_vec();
    assert_eq!(speeds(Speed::Recorded, true, 3), times([2.0, 5.0, 10.0]));
    assert_eq!(speeds(Speed::Times(3600.0), true, 3), times([5000.0, 10_000.0, 20_000.0]));
    assert_eq!(speeds(Speed::Times(3600.0), false, 3), times([2000.0, 1000.0, 500.0]));
    assert_eq!(speeds(Speed::Times(5.0), false, 3), times([2.0, 1.0, 0.5]));
    assert_eq!(speeds(Speed::FlatOut, true, 1), [Speed::FlatOut]);
    assert_eq!(speeds(Speed::FlatOut, false, 1), [Speed::Times(1e6)]);
    let lowest = speeds(Speed::Recorded, false, 100);
    assert_eq!(lowest.last(), Some(&Speed::Times(0.01)), "and not below");
}
