//! Checks the length limits of references, names and paths before anything is looked up.

use p2p_node_util::plain_text::composed;
use p2p_protocol::catalogue::MAX_NAME_BYTES;

use super::{ReadError, Result, resolve::split_key};

/// Maximum length of a path inside a name, as on Linux.
pub const MAX_PATH_BYTES: usize = 4096;
/// Maximum length of a reference as it is typed. It fits a URL in which every byte of a path is percent-encoded.
const MAX_REFERENCE_BYTES: usize = 16 << 10;
/// Maximum length of a version or a date after `@`.
const MAX_VERSION_BYTES: usize = 32;

fn check(what: &'static str, bytes: usize, most: usize) -> Result<()> {
    if bytes > most { Err(ReadError::TooLong { what, bytes, most }) } else { Ok(()) }
}

pub(super) fn check_reference_length(reference: &str) -> Result<()> {
    check("reference", reference.len(), MAX_REFERENCE_BYTES)
}

pub(super) fn check_path_length(path: &[String]) -> Result<()> {
    check("path", path.iter().map(|part| part.len() + 1).sum::<usize>().saturating_sub(1), MAX_PATH_BYTES)
}

/// Checks the length of a name, which may include a version and a key, and the length of a path inside it.
///
/// # Errors
/// [`ReadError::TooLong`] if the name or the path exceeds its limit.
pub fn check_lengths(name: &str, path: &[String]) -> Result<()> {
    let (name, _) = split_key(name);
    let versioned = name.rsplit_once('@').filter(|(_, version)| version.len() <= MAX_VERSION_BYTES);
    let name = versioned.map_or(&*name, |(name, _)| name);
    // macOS sends names decomposed, which takes up to three times the bytes.
    let may_fit = (MAX_NAME_BYTES + 1..=3 * MAX_NAME_BYTES).contains(&name.len());
    check("name", if may_fit { composed(name).len() } else { name.len() }, MAX_NAME_BYTES)?;
    check_path_length(path)
}
