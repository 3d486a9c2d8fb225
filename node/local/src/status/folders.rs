//! The state of a synced folder, in words.

use p2p_node_folder::sync::{FolderCondition, SyncedFolder};
use p2p_node_fs::Fs;

use crate::{
    error::Error,
    report::{SkippedFile, SyncLine, SyncState, rfc3339},
};

/// Puts a folder's state into words, and lists up to `max_skipped` unreadable files.
pub fn sync_line(fs: &Fs, folder: SyncedFolder, max_skipped: usize) -> SyncLine {
    let (state, summary, confirm) = match folder.condition {
        FolderCondition::Saving => (SyncState::Saving, "saving changes".to_owned(), None),
        FolderCondition::InStep => (SyncState::InStep, "in step".to_owned(), None),
        FolderCondition::DeletionsWait(files) => {
            let (files, them) =
                if files == 1 { ("1 file".to_owned(), "it") } else { (format!("{files} files"), "them") };
            let question =
                format!("{files} vanished from the folder or became empty: remove {them} from the store, too?");
            (SyncState::DeletionsWait, question, Some(format!("Remove {them}")))
        }
        FolderCondition::Apart(current) => {
            let current = fs.exact_reference(&current);
            let question = format!(
                "the current version is {current}, which did not come from this folder: use the folder instead?"
            );
            (SyncState::Apart, question, Some("Use the folder".to_owned()))
        }
        FolderCondition::Removed => {
            let question = "the name was removed, so nothing is saved: add the folder again?";
            (SyncState::Removed, question.to_owned(), Some("Add it again".to_owned()))
        }
        FolderCondition::Failed(why) => (SyncState::Failed, format!("not being saved: {}", Error::from(why)), None),
    };
    SyncLine {
        path: folder.path.to_string_lossy().into_owned(),
        name: folder.name,
        state,
        since: rfc3339(folder.since_milliseconds),
        version: folder.version,
        skipped: folder.skipped.iter().take(max_skipped).cloned().map(SkippedFile::of).collect(),
        summary,
        confirm,
        unwatched: folder.unwatched,
        warnings: Vec::new(),
        notes: Vec::new(),
        unmatched: Vec::new(),
        short: None,
    }
}
