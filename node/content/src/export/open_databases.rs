//! Prevents a `get` from replacing an SQLite database that a program has open. The program would keep committing to the
//! old file, and its `-shm` file would not match the new database. Every function blocks.

use std::{
    io,
    path::{Path, PathBuf},
};

use p2p_node_platform::Dir;

use crate::{
    ingest::is_open_database,
    scanner::{database_of, may_be_database},
};

/// Fails if the entry `name` is an open database, a companion file of an open database, or a directory that contains
/// either.
pub(super) fn check_entry(directory: &Dir, name: &str) -> io::Result<()> {
    if let Ok(inside) = directory.open_directory(name) {
        return inside.names()?.iter().try_for_each(|name| check_entry(&inside, &name.to_string_lossy()));
    }
    let name = database_of(name).unwrap_or(name);
    if let Ok(status) = directory.status_of(name)
        && may_be_database(&status)
        && let Ok(file) = directory.open_file(name)
        && is_open_database(&file, name, &status)
    {
        return Err(io::Error::other(format!("a program has the database {name} open; close it, and try again")));
    }
    Ok(())
}

/// Fails if a program has a database open that `partial` would replace in `destination`, or that is among the `extras`
/// to be moved out of `destination`.
pub(super) fn check_tree(partial: &Dir, destination: &Dir, extras: &[PathBuf]) -> io::Result<()> {
    for extra in extras {
        check_path(destination, extra)?;
    }
    for name in partial.names()? {
        match (partial.open_directory(&name), destination.open_directory(&name)) {
            (Ok(partial), Ok(destination)) => check_tree(&partial, &destination, &[])?,
            _ => check_entry(destination, &name.to_string_lossy())?,
        }
    }
    Ok(())
}

fn check_path(top: &Dir, path: &Path) -> io::Result<()> {
    let mut names = path.iter();
    let name = names.next_back().unwrap_or_default();
    let directory = names.try_fold(top.open_directory(".")?, |above, name| above.open_directory(name))?;
    check_entry(&directory, &name.to_string_lossy())
}
