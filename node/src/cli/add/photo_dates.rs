//! Warns when photos are added without their modification times. Many photos have no other date, and the originals may
//! soon be deleted.

use std::{collections::VecDeque, fs, path::PathBuf};

use p2p_node_api::{client::ApiClient, commands::history::HistoryRequest};
use p2p_node_pictures::{is_picture, is_video};

use super::AddArgs;
use crate::cli::output;

/// Number of directory entries sampled, breadth first. Reading them takes a few milliseconds.
const SAMPLE: usize = 500;

pub(super) async fn mention(args: &AddArgs, client: &ApiClient) {
    let has_chosen = args.preserve || args.no_preserve || args.into.is_some();
    if has_chosen || !are_mostly_photos(&args.paths) {
        return;
    }
    // Do not warn for a later version, which inherits the `--preserve` choice of the previous version.
    if let Some(name) = &args.publish.name
        && has_earlier_version(name, client).await
    {
        return;
    }
    output::note(
        "File dates were not stored, so Photos lists pictures that have no camera date under today. To keep the \
         dates, add the folder again with --preserve.",
    );
}

fn are_mostly_photos(paths: &[PathBuf]) -> bool {
    let mut folders = VecDeque::from(paths.to_vec());
    let mut left = SAMPLE;
    let mut lead = 0_isize;
    while let Some(folder) = folders.pop_front() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten().take(left) {
            left -= 1;
            let name = entry.file_name().to_string_lossy().into_owned();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                folders.push_back(entry.path());
            } else {
                // A photo counts double, because each may have a sidecar file.
                lead += if is_picture(&name) || is_video(&name) { 2 } else { -1 };
            }
        }
    }
    lead > 0
}

async fn has_earlier_version(name: &str, client: &ApiClient) -> bool {
    let request = HistoryRequest { reference: name.to_owned(), brief: true };
    let Ok(mut lines) = client.call(&request).await else { return false };
    lines.next(|_| {}).await.is_ok_and(|newest| newest.is_some_and(|newest| newest.version > 1))
}
