//! Transactions, the journal, commits and two-way names.

pub(crate) mod commit;
pub(crate) mod copy_count;
pub(crate) mod database_arrivals;
pub(crate) mod database_edits;
pub(crate) mod journal;
pub(crate) mod limited;
pub(crate) mod rebase;
pub(crate) mod save_state;
pub(crate) mod side_effects;
pub(crate) mod transaction;
pub mod two_way;
pub(crate) mod volume;
