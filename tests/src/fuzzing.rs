//! Fuzz targets for the parsers outside `protocol/`. `fuzz/README.md` describes their inputs.
//!
//! They are here rather than in `fuzz/` so that CI compiles them and replays their seeds.

mod database_log;
mod git;
mod patterns;
mod pictures;
mod webdav;

pub use p2p_node::{backup::fuzz_friend as friend, net::fuzz_yamux as yamux};

pub use self::{
    database_log::database_log,
    git::{git_config, git_objects},
    patterns::patterns,
    pictures::pictures,
    webdav::webdav,
};

/// Splits `input` at each occurrence of `separator`.
fn split<'a>(input: &'a [u8], separator: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
    let mut rest = Some(input);
    std::iter::from_fn(move || {
        let (part, after) = split_once(rest?, separator);
        rest = after;
        Some(part)
    })
}

/// Returns what precedes the first `separator`, and what follows it if there is one.
fn split_once<'a>(input: &'a [u8], separator: &[u8]) -> (&'a [u8], Option<&'a [u8]>) {
    match input.windows(separator.len()).position(|window| window == separator) {
        Some(at) => (&input[..at], Some(&input[at + separator.len()..])),
        None => (input, None),
    }
}
