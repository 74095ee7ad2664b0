//! Recognizes the log lines that a slow, busy or nearly full machine adds to a correct run.

/// Each entry is a part of one warning. The line that resolves a warning repeats that part.
const MACHINE_WARNINGS: [&str; 4] =
    ["round trips from broker ", " is more than 90% full", "the disk is slow or busy", ": no answer yet"];

/// Whether a broker or a command logged this line only because of the machine's load or free space.
pub fn is_machine_noise(line: &str) -> bool {
    let is_warning = line.contains(" WARN ") || line.contains(" INFO no longer reported: ");
    is_warning && MACHINE_WARNINGS.iter().any(|warning| line.contains(warning))
}

/// Removes the lines for which [`is_machine_noise`] holds.
pub fn without_machine_noise(log: &str) -> String {
    log.split_inclusive('\n').filter(|line| !is_machine_noise(line)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_warnings_about_the_machine_are_removed() {
        let noise = concat!(
            "12:00Z  WARN waiting for a broker: no answer yet\n",
            "12:00Z  INFO no longer reported: round trips from broker 1 to broker 2 are too slow\n",
        );
        let kept = concat!(
            "12:00Z  WARN waiting for a broker: connection refused\n",
            "12:00Z  INFO no longer reported: broker 1 cannot export traces\n",
            "all well, but the disk of broker 1 is more than 90% full",
        );
        assert_eq!(without_machine_noise(&format!("{noise}{kept}")), kept);
    }
}
