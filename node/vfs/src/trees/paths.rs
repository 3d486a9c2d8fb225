//! Checks, compares and formats paths in a tree.

use p2p_node_content::{inspect::MAX_PATH_BYTES, scanner};
use p2p_node_util::plain_text::composed;
use p2p_protocol::{dag::check_new_name, two_way::copy_name::split_extension};

use crate::{Result, error::FsError};

/// The longest name that common disks accept.
const MAX_NAME_BYTES: usize = 255;

/// Path components below the root of a name.
pub type TreePath = Vec<String>;

/// Checks that the tree `name` can have an entry at `path`.
pub(crate) fn check_new_path(name: &str, path: &[String]) -> Result<()> {
    let shown = join_path(name, path);
    let why = match path.last().map(|last| check_new_name(last)) {
        Some(Err(why)) => why.to_string(),
        _ if shown.len() > MAX_PATH_BYTES => format!("it is over {MAX_PATH_BYTES} bytes long"),
        _ => return Ok(()),
    };
    Err(FsError::BadPath { path: shown, why })
}

/// Returns a path in composed Unicode form, so that paths which a tree treats as the same compare equal.
pub fn composed_path(path: &[String]) -> TreePath {
    path.iter().map(|name| composed(name).into_owned()).collect()
}

/// Returns the reference to `path` below the reference `root`.
pub fn join_path(root: &str, path: &[String]) -> String {
    path.iter().fold(root.to_owned(), |above, name| above + "/" + name)
}

/// Inserts `number` before the extension, so that `image.jpg` and 2 give `image (2).jpg`. A long name is truncated to
/// stay within file system limits.
pub fn numbered_name(name: &str, number: u64) -> String {
    let (stem, _) = split_extension(name);
    let stem = stem.strip_suffix(".tar").filter(|rest| !rest.is_empty()).unwrap_or(stem);
    let ending = format!(" ({number}){}", &name[stem.len()..]);
    format!("{}{ending}", &stem[..stem.floor_char_boundary(MAX_NAME_BYTES - ending.len())])
}

/// Returns the path of the database that a log or WAL index at `path` would belong to.
pub fn database_of(path: &[String]) -> Option<TreePath> {
    let (name, above) = path.split_last()?;
    let database = scanner::database_of(name).filter(|database| !database.is_empty())?;
    Some([above, &[database.to_owned()]].concat())
}
