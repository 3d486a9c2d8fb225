//! The unit tests of `fs`, `web`, `dav` and `mount`. Inside those crates, they would have each compiled a second time.
//! The modules that they use are public for that, and `#[doc(hidden)]`.

mod assertions;
mod dav;
mod fs;
mod fuzz_seeds;
mod gateway;
mod guard;
mod listen;
mod mount;
mod past;
mod records;
mod rewrites;
mod root_types;
mod search;
mod tree;
mod web;
