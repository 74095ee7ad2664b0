//! Paired measurements and what is said about them: medians, and how far they spread.

pub use quire::bench::report::Spread;

/// The median and the ends of these values; `None` if there are none.
pub fn spread(values: impl IntoIterator<Item = f64>) -> Option<Spread> {
    quire::bench::summary::spread(&Vec::from_iter(values))
}

/// One run of Quire and one of the bare operation, right after each other, in the same unit.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Pair {
    /// What Quire did.
    pub quire: f64,
    /// What the bare operation did; `None` for a bare operation itself.
    pub bare: Option<f64>,
}

impl Pair {
    /// Two latencies (microseconds), in seconds.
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

    /// How many pairs there are.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there is none.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Quire's figures.
    pub fn quire(&self) -> Option<Spread> {
        spread(self.0.iter().map(|pair| pair.quire))
    }

    /// The bare operation's figures.
    pub fn bare(&self) -> Option<Spread> {
        spread(self.0.iter().filter_map(|pair| pair.bare))
    }

    /// Quire's figure as a part of the bare one, pair by pair: what the machine did to both meanwhile cancels out.
    pub fn ratio(&self) -> Option<Spread> {
        spread(self.0.iter().filter_map(|pair| Some(pair.quire / pair.bare?)))
    }

    /// Quire's figure less the bare one, pair by pair.
    pub fn difference(&self) -> Option<Spread> {
        spread(self.0.iter().filter_map(|pair| Some(pair.quire - pair.bare?)))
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

    fn pairs(of: &[(f64, f64)]) -> Pairs {
        of.iter().map(|&(quire, bare)| Pair { quire, bare: Some(bare) }).collect()
    }

    #[test]
    fn the_median_is_the_middle_one_or_between_the_middle_two() {
        assert_eq!(spread([]), None);
        assert_eq!(spread([3.0]), Some(Spread { median: 3.0, min: 3.0, max: 3.0 }));
        assert_eq!(spread([9.0, 1.0, 2.0]), Some(Spread { median: 2.0, min: 1.0, max: 9.0 }));
        assert_eq!(spread([9.0, 1.0, 2.0, 4.0]), Some(Spread { median: 3.0, min: 1.0, max: 9.0 }));
    }

    #[test]
    fn the_ratio_is_of_each_pair_and_not_of_the_medians() {
        // Slow moments hit both of a pair; the ratio of the medians would be 100 / 100.
        let pairs = pairs(&[(50.0, 100.0), (5.0, 10.0), (100.0, 200.0), (250.0, 500.0), (150.0, 50.0)]);
        assert_eq!(pairs.ratio(), Some(Spread { median: 0.5, min: 0.5, max: 3.0 }));
        assert_eq!(pairs.difference().map(|spread| spread.median), Some(-50.0));
        assert_eq!(pairs.quire().map(|spread| spread.median), Some(100.0));
        assert_eq!(pairs.bare().map(|spread| spread.max), Some(500.0));
    }

    #[test]
    fn nothing_is_said_about_no_pairs() {
        assert_eq!(Pairs::default().ratio(), None);
        assert_eq!(Pairs::default().difference(), None);
        let alone: Pairs = [Pair { quire: 1.0, bare: None }].into_iter().collect();
        assert_eq!((alone.ratio(), alone.bare(), alone.len()), (None, None, 1));
    }
}
