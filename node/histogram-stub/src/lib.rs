//! No-op replacement for the crate `base2histogram` (`[patch.crates-io]` in the workspace manifest).
//!
//! openraft 0.10.0-alpha.37 records its batches and stages in histograms that only `Raft::runtime_stats`
//! shows, and Quire never calls that. The first histogram allocates 29 MB of tables, nearly half of an idle
//! node's memory. openraft 0.10.2 creates none unless asked to; remove this crate after upgrading to it.

use std::fmt;
use std::marker::PhantomData;

/// Counts nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// An empty one.
    #[must_use]
    pub const fn new() -> Self {
        Histogram(PhantomData)
    }

    /// Forgets the value.
    pub const fn record(&mut self, _value: u64) {}

    /// Forgets the value and how often it was there.
    pub const fn record_n(&mut self, _value: u64, _times: u64) {}

    /// Those of no value.
    #[must_use]
    pub const fn percentile_stats(&self) -> PercentileStats {
        PercentileStats { samples: 0, p0_1: 0, p1: 0, p5: 0, p10: 0, p50: 0, p90: 0, p99: 0, p99_9: 0 }
    }
}

/// How many values there were, and below which of them so many percent are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each name is its percentile")]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not counted")
    }
}

/// Draws nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// An empty one.
    #[must_use]
    pub const fn new() -> Self {
        AsciiChart
    }

    /// The same.
    #[must_use]
    pub fn add(self, _name: &str, _counted: Histogram) -> Self {
        self
    }
}
