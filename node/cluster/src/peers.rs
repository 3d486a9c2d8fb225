//! The list of known members, and a check of this machine's clock against theirs.

pub mod clock_check;
pub mod member_list;
