//! Validates the names of directory entries. A name must be a single path component that cannot escape its directory.

use super::DagError;

/// Maximum length of a name when building a directory; longer names can still be read. A shard of 256 such names fits a
/// chunk, and common file systems have lower limits.
pub const MAX_NAME_BYTES: usize = 1024;

/// Validates an untrusted name: UTF-8, not empty, neither `.` nor `..`, without `/` and NUL.
pub fn check_name(bytes: &[u8]) -> Result<&str, DagError> {
    let refuse = |why| {
        let shown = &bytes[..bytes.len().min(MAX_NAME_BYTES)];
        Err(DagError::Name { name: String::from_utf8_lossy(shown).into_owned(), why })
    };
    let Ok(name) = std::str::from_utf8(bytes) else { return refuse("it is not UTF-8") };
    match name {
        "" => refuse("it is empty"),
        "." | ".." => refuse("it refers to the folder itself or its parent"),
        _ if name.contains('/') => refuse("it contains a slash"),
        _ if name.contains('\0') => refuse("it contains a NUL byte"),
        _ => Ok(name),
    }
}
