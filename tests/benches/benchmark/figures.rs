//! Collects the runs of each measurement, and prints their medians.

use std::collections::BTreeMap;

use p2p_tests::process::timing::median;

pub const MIB: u64 = 1 << 20;

/// The runs of several measurements, by name.
#[derive(Default)]
pub struct Figures(BTreeMap<String, Vec<f64>>);

impl Figures {
    pub fn record(&mut self, name: &str, value: f64) {
        self.0.entry(name.to_owned()).or_default().push(value);
    }

    pub fn runs(&self, name: &str) -> &[f64] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    pub fn median(&self, name: &str) -> f64 {
        median(self.runs(name).to_vec())
    }

    pub fn least(&self, name: &str) -> f64 {
        self.runs(name).iter().copied().fold(f64::INFINITY, f64::min)
    }

    pub fn most(&self, name: &str) -> f64 {
        self.runs(name).iter().copied().fold(f64::NEG_INFINITY, f64::max)
    }

    /// Formats the median and the range, such as `2.47 (2.41–2.81)`, or a dash if there is no run.
    pub fn spread(&self, name: &str) -> String {
        if self.runs(name).is_empty() {
            return "–".to_owned();
        }
        format!("{} ({}–{})", short(self.median(name)), short(self.least(name)), short(self.most(name)))
    }

    /// Formats two medians in seconds, and their ratio.
    pub fn ratio(&self, name: &str, baseline: &str) -> String {
        let [seconds, baseline] = [name, baseline].map(|name| self.median(name));
        format!("{seconds:.3} s / {baseline:.3} s = {:.2}", seconds / baseline)
    }
}

fn short(value: f64) -> String {
    if value >= 100.0 { format!("{value:.0}") } else { format!("{value:.2}") }
}

pub fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / MIB as f64
}

pub fn row(name: &str, figure: impl std::fmt::Display) {
    println!("{name:<62} {figure}");
}

pub fn row_with_goal(name: &str, figure: impl std::fmt::Display, goal: &str) {
    row(name, format!("{:<30} goal: at most {goal}", figure.to_string()));
}
