//! Quick tests that need several crates, but no running network.

mod assertions;
mod fuzz_seeds;
mod records;
