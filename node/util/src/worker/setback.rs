//! Why a round has left work undone.

use std::{error::Error, fmt};

/// The kinds of [`Setback`], from the least serious on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SetbackKind {
    /// The service shows it in a finding of its own, which has better advice.
    Reported,
    /// The work needs machines that are away. That is no failure.
    Absence,
    /// An error.
    Fault,
    /// A bug.
    Panic,
}

/// Why a round has left work undone. Every error converts into a [fault](SetbackKind::Fault).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Setback {
    /// Decides when a person hears of it.
    pub kind: SetbackKind,
    /// In the user's words. It may name files.
    pub cause: String,
}

impl Setback {
    /// Creates a setback.
    pub fn new(kind: SetbackKind, cause: impl fmt::Display) -> Self {
        Self { kind, cause: cause.to_string() }
    }

    /// Says that the work is due, and waits until enough machines confirm that this one is up to date.
    pub fn no_quorum() -> Self {
        Self::new(SetbackKind::Absence, "too few of the other machines are responding")
    }
}

impl<E: Error> From<E> for Setback {
    fn from(error: E) -> Self {
        Self::new(SetbackKind::Fault, error)
    }
}

/// The most serious setback of a round whose items must not hold each other up.
#[derive(Default, Debug)]
#[must_use]
pub struct WorstSetback(Option<Setback>);

impl WorstSetback {
    /// Takes the outcome of one item.
    pub fn note<T>(&mut self, outcome: Result<T, impl Into<Setback>>) {
        if let Err(setback) = outcome.map_err(Into::into)
            && self.0.as_ref().is_none_or(|worst| worst.kind < setback.kind)
        {
            self.0 = Some(setback);
        }
    }

    /// Fails if any item did.
    pub fn into_result(self) -> Result<(), Setback> {
        self.0.map_or(Ok(()), Err)
    }
}
