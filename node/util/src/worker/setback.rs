//! Classifies the transient failures (*setbacks*) that keep a worker's round from finishing its work.

use std::{error::Error, fmt};

/// The kinds of [`Setback`], from least to most serious.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SetbackKind {
    /// The service reports the problem in its own finding, which has better advice.
    Reported,
    /// The work needs machines that are offline. This is not an error.
    Absence,
    /// The round returned an error.
    Fault,
    /// The round panicked, which indicates a bug.
    Panic,
}

/// A transient failure: the reason why a round left work unfinished. Every error converts into a
/// [fault](SetbackKind::Fault).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Setback {
    /// The severity, which determines when the user is notified.
    pub kind: SetbackKind,
    /// A description for the user. It may contain file names.
    pub cause: String,
}

impl Setback {
    /// Creates a setback.
    pub fn new(kind: SetbackKind, cause: impl fmt::Display) -> Self {
        Self { kind, cause: cause.to_string() }
    }

    /// Returns the setback for work that is due, but must wait until enough machines confirm that this machine is up to
    /// date.
    pub fn no_quorum() -> Self {
        Self::new(SetbackKind::Absence, "too few of the other machines are responding")
    }
}

impl<E: Error> From<E> for Setback {
    fn from(error: E) -> Self {
        Self::new(SetbackKind::Fault, error)
    }
}

/// Collects the most serious setback of a round in which one failing item must not hold up the others.
#[derive(Default, Debug)]
#[must_use]
pub struct WorstSetback(Option<Setback>);

impl WorstSetback {
    /// Records the outcome of one item.
    pub fn note<T>(&mut self, outcome: Result<T, impl Into<Setback>>) {
        if let Err(setback) = outcome.map_err(Into::into)
            && self.0.as_ref().is_none_or(|worst| worst.kind < setback.kind)
        {
            self.0 = Some(setback);
        }
    }

    /// Returns the most serious setback if any item has failed.
    pub fn into_result(self) -> Result<(), Setback> {
        self.0.map_or(Ok(()), Err)
    }
}
