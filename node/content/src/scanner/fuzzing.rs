//! Fuzzing entry points for the scanner's private parsers. They panic only if the parser does.

use std::path::Path;

use p2p_node_platform::Dir;

use super::{
    PatternList,
    git::{GitObjects, stashes::StashFinder},
    patterns::slips::find_slips,
};

/// Finds the stashes of `repository`, and reads the objects `ids` as commits and as trees.
pub fn read_repository(repository: &Dir, ids: &[String]) {
    let Ok(Some(objects)) = GitObjects::of(repository) else { return };
    for stash in StashFinder::default().find(repository, &objects).unwrap_or_default() {
        drop(stash.base(&objects));
        drop(stash.trees(&objects));
    }
    for id in ids {
        drop(objects.has(id));
        drop(objects.list(id));
    }
}

/// Parses `text` in each pattern syntax, as patterns of the folder `top`, and matches `path` against the result.
pub fn match_patterns(text: &str, top: &Path, path: &[String]) {
    let given = Vec::from_iter(text.lines().map(str::to_owned));
    drop(PatternList::check(&given));
    drop(find_slips(text, top));
    let names = Vec::from_iter(path.iter().map(String::as_str));
    for list in [PatternList::of_file(text, top), PatternList::of_syncthing(text, top), PatternList::given(&given, top)]
    {
        list.excludes(&names, false);
        list.excludes(&names, true);
        list.inside(path, true);
    }
}
