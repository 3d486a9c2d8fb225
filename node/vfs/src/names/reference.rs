//! Parses user input into references, including local disk paths and times given in place of a version.

use std::path::{Component, Path, PathBuf};

use p2p_node_content::inspect::{Moment, NameFilter, ReadError};
use p2p_node_util::boxed;
use serde::{Deserialize, Serialize};

use super::Names;

/// A reference split into its parts. Parsing a time is left to the caller, which knows the time zone.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TypedReference {
    /// `NAME` or `MACHINE/NAME`, or the whole reference if it is to be used as typed.
    pub base: String,
    /// The text after the `@`.
    pub version: Option<String>,
    /// Empty, or the path with its leading slash.
    pub path: String,
}

impl Names {
    /// Splits a reference that was typed in the working directory `directory`, which is absolute. Content that exists
    /// exactly as typed takes precedence.
    #[boxed]
    pub async fn interpret(&self, typed: &str, directory: &Path) -> TypedReference {
        let as_typed = TypedReference { base: typed.to_owned(), version: None, path: String::new() };
        let plain = self.deps.inspect.normalise(typed).into_owned();
        let Some((base, path)) = self.split_name(&plain).await else {
            return self.interpret_disk_path(typed, directory).await.unwrap_or(as_typed);
        };
        let found = match base.rsplit_once('@').filter(|_| !self.is_name(base)) {
            Some((name, version)) => {
                let (version, path) = with_slashed_date(version, path).unwrap_or((version.to_owned(), path));
                TypedReference { base: name.to_owned(), version: Some(version), path: path.to_owned() }
            }
            None => with_last_version(base.to_owned(), path),
        };
        // A version number or a file name may also parse as a date, so check whether the reference exists as typed.
        let is_number = |version: &String| version.split('/').all(|part| part.parse::<u64>().is_ok());
        let may_exist = found.version.as_ref().is_some_and(|version| is_number(version) || base == found.base);
        if found.version.is_none() || may_exist && self.deps.inspect.resolve(typed).await.is_ok() {
            as_typed
        } else {
            found
        }
    }

    /// Returns whether a reference can only resolve to names that `only` allows, and never to a CID.
    #[boxed]
    pub async fn stays_within(&self, reference: &str, only: &dyn NameFilter) -> bool {
        self.deps.inspect.stays_within(reference, only).await
    }

    /// Returns whether `base` is exactly a known `NAME` or `MACHINE/NAME`, including names in the trash.
    fn is_name(&self, base: &str) -> bool {
        self.deps.inspect.is_plain_name(base)
    }

    /// Splits a reference after its name and any version. Returns `None` if it does not start with a known name.
    async fn split_name<'a>(&self, reference: &'a str) -> Option<(&'a str, &'a str)> {
        let split = || {
            let ends = reference.match_indices('/').map(|(at, _)| at).chain([reference.len()]).take(2);
            let has_name =
                |base: &str| self.is_name(base) || base.rsplit_once('@').is_some_and(|(name, _)| self.is_name(name));
            ends.map(|at| reference.split_at(at)).find(|(base, _)| has_name(base))
        };
        if split().is_none() && reference.contains('@') {
            self.deps.inspect.wait_for_catalogue().await;
        }
        split()
    }

    async fn interpret_disk_path(&self, typed: &str, directory: &Path) -> Option<TypedReference> {
        let (folders, path) = (self.shared.synced.get()?(), directory.join(typed));
        if folders.is_empty() || typed.is_empty() {
            return None;
        }
        let locate = move || {
            // The path may end in `@VERSION`, unless a file with that exact name exists.
            let versioned =
                path.to_str().and_then(|path| path.rsplit_once('@')).filter(|_| path.symlink_metadata().is_err());
            let versioned = versioned.filter(|(_, version)| is_version(version));
            let (path, version) =
                versioned.map_or((path.as_path(), None), |(path, version)| (path.as_ref(), Some(version)));
            let around = folders.iter().filter_map(|folder| Some((folder, path_inside(&folder.path, path)?)));
            let (folder, inside) = around.min_by_key(|(_, inside)| inside.components().count())?;
            let mut names = inside.iter().map(|name| Some(name.to_str()?.to_owned())).collect::<Option<Vec<_>>>()?;
            if let Some(stand_ins) = &folder.stand_ins {
                stand_ins.to_stored_names(&folder.path, &mut names);
            }
            Some((folder.name.clone(), names, version.map(str::to_owned)))
        };
        let (name, inside, version) = self.deps.blocking.run(locate).await.ok()??;
        // Text that is not obviously a path is treated as one only if it is not a CID, an address, a label, or a name
        // that the catalogue sync has yet to deliver.
        let is_path = typed.starts_with('.') || Path::new(typed).has_root();
        if !is_path || typed.starts_with("/ipfs/") {
            let found = self.find_after_catalogue_sync(typed, || self.find_version(typed)).await;
            if !matches!(
                found,
                Err(ReadError::UnknownName(_) | ReadError::NotCidOrName(_) | ReadError::DotComponent { .. })
            ) {
                return None;
            }
        }
        let path = inside.iter().map(|name| format!("/{name}")).collect();
        let has_namesake = self.named(&name).offered().len() > 1;
        let base = if has_namesake { format!("{}/{name}", self.local()) } else { name };
        Some(TypedReference { base, version, path })
    }
}

/// Returns whether `text` is valid after an `@`: a version number, `latest`, or a time in any time zone.
fn is_version(text: &str) -> bool {
    let is_number = text.strip_prefix(['v', 'V']).unwrap_or(text).parse::<u64>().is_ok();
    is_number || text == "latest" || Moment::is_time(text)
}

/// Reads `NAME/path@3` as `NAME@3/path`.
fn with_last_version(base: String, path: &str) -> TypedReference {
    match path.rsplit_once('@').filter(|(_, version)| is_version(version)) {
        Some((path, version)) => TypedReference { base, version: Some(version.to_owned()), path: path.to_owned() },
        None => TypedReference { base, version: None, path: path.to_owned() },
    }
}

/// If `start` and the first two components of `path` form a date with slashes, returns the date and the rest of the
/// path.
fn with_slashed_date<'a>(start: &str, path: &'a str) -> Option<(String, &'a str)> {
    let end = path.match_indices('/').map(|(at, _)| at).chain([path.len()]).nth(2)?;
    let date = format!("{start}{}", &path[..end]);
    (start.parse::<u16>().is_ok() && Moment::is_time(&date)).then(|| (date, &path[end..]))
}

/// Returns the part of `path` below `folder`. Symbolic links are followed up to the folder, but not inside it. Blocks.
fn path_inside(folder: &Path, path: &Path) -> Option<PathBuf> {
    let (target, mut at, mut inside) = (folder.canonicalize().ok(), PathBuf::new(), None::<PathBuf>);
    for part in path.components() {
        match (&mut inside, part) {
            (Some(inside), Component::Normal(name)) => inside.push(name),
            (Some(inside), Component::ParentDir) if inside.file_name().is_some() => _ = inside.pop(),
            _ => {
                at.push(part);
                let real = at.canonicalize().ok();
                let below =
                    real.as_deref().zip(target.as_deref()).and_then(|(real, target)| real.strip_prefix(target).ok());
                inside = below.map(Path::to_owned).or_else(|| (at == folder).then(PathBuf::new));
            }
        }
    }
    inside
}
