//! Paired measurements, and their medians and ranges.

pub use quire::bench::report::Spread;

/// Returns the median, minimum and maximum; `None` if there are no values.
pub fn median_and_range(values: impl IntoIterator<Item = f64>) -> Option<Spread> {
    quire::bench::summary::spread(&Vec::from_iter(values))
}

/// The results of one run of Quire and the baseline run right after it, in the same unit.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Pair {
    /// Quire's result.
    pub quire: f64,
    /// The baseline's result; `None` if the benchmark measures a baseline itself.
    pub bare: Option<f64>,
}

impl Pair {
    /// Converts two latencies from microseconds to seconds.
    pub fn of_micros(quire: f64, bare: f64) -> Pair {
        Pair { quire: quire / 1e6, bare: Some(bare / 1e6) }
    }
}

/// A series of pairs.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Pairs(Vec<Pair>);

impl Pairs {
    /// Adds one pair.
    pub fn push(&mut self, pair: Pair) {
        self.0.push(pair);
    }

    /// Returns the number of pairs.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether there are no pairs.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the spread of Quire's results.
    pub fn quire(&self) -> Option<Spread> {
        median_and_range(self.0.iter().map(|pair| pair.quire))
    }

    /// Returns the spread of the baseline's results.
    pub fn bare(&self) -> Option<Spread> {
        median_and_range(self.0.iter().filter_map(|pair| pair.bare))
    }

    /// Returns the spread of each pair's ratio of Quire to baseline. Noise common to both runs cancels out.
    pub fn ratio(&self) -> Option<Spread> {
        median_and_range(self.0.iter().filter_map(|pair| Some(pair.quire / pair.bare?)))
    }

    /// Returns the spread of each pair's difference, Quire minus baseline.
    pub fn difference(&self) -> Option<Spread> {
        median_and_range(self.0.iter().filter_map(|pair| Some(pair.quire - pair.bare?)))
    }
}

impl FromIterator<Pair> for Pairs {
    fn from_iter<T: IntoIterator<Item = Pair>>(pairs: T) -> Pairs {
        Pairs(pairs.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_pairs(of: &[(f64, f64)]) -> Pairs {
        of.iter().map(|&(quire, bare)| Pair { quire, bare: Some(bare) }).collect()
    }

    #[test]
    fn median_of_odd_and_even_counts() {
        assert_eq!(median_and_range([]), None);
        assert_eq!(median_and_range([3.0]), Some(Spread { median: 3.0, min: 3.0, max: 3.0 }));
        assert_eq!(median_and_range([9.0, 1.0, 2.0]), Some(Spread { median: 2.0, min: 1.0, max: 9.0 }));
        assert_eq!(median_and_range([9.0, 1.0, 2.0, 4.0]), Some(Spread { median: 3.0, min: 1.0, max: 9.0 }));
    }

    #[test]
    fn ratio_is_per_pair_not_of_medians() {
        // A slow period affects both runs of a pair. The ratio of the medians would be 100 / 100.
        let pairs = test_pairs(&[(50.0, 100.0), (5.0, 10.0), (100.0, 200.0), (250.0, 500.0), (150.0, 50.0)]);
        assert_eq!(pairs.ratio(), Some(Spread { median: 0.5, min: 0.5, max: 3.0 }));
        assert_eq!(pairs.difference().map(|spread| spread.median), Some(-50.0));
        assert_eq!(pairs.quire().map(|spread| spread.median), Some(100.0));
        assert_eq!(pairs.bare().map(|spread| spread.max), Some(500.0));
    }

    #[test]
    fn no_ratio_without_pairs_or_baseline() {
        assert_eq!(Pairs::default().ratio(), None);
        assert_eq!(Pairs::default().difference(), None);
        let alone: Pairs = [Pair { quire: 1.0, bare: None }].into_iter().collect();
        assert_eq!((alone.ratio(), alone.bare(), alone.len()), (None, None, 1));
    }
}
