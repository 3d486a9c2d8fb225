//! Upload routes (`docs/reference/http-api.md`): [`resumable`] uploads of single files for the dashboard, and [`tar`]
//! archives for programs.
//!
//! Both stream their bytes straight to the [file system](p2p_node_vfs::upload). An incomplete upload is never added.

mod jobs;
mod resumable;
mod tar;

use axum::Router;
use p2p_node_api::{commands::receipt, routes::ApiState};
use p2p_node_daemon::{
    error::{Error, Result},
    node::LocalNode,
    report::{Added, ConfirmedCopies},
};
use p2p_node_vfs::{
    Fs,
    upload::{StagedUpload, UploadOutcome, UploadPlace},
};
use tokio::time::Instant;

pub(crate) use self::jobs::UploadJobs;

/// Maximum length of an upload's id, which the client chooses.
const MAX_ID_BYTES: usize = 64;

pub(crate) fn routes(api: ApiState<LocalNode>, jobs: UploadJobs) -> Router {
    resumable::routes(api.node.clone()).merge(tar::routes(api.node, jobs))
}

fn check_id(id: &str) -> Result<()> {
    if (1..=MAX_ID_BYTES).contains(&id.len()) {
        Ok(())
    } else {
        Err(Error::usage("The upload's id is empty or too long"))
    }
}

/// Returns the components of a path that a client has sent. The file system refuses `..`.
fn split_path(path: &str) -> Vec<String> {
    path.split('/').filter(|name| !matches!(*name, "" | ".")).map(str::to_owned).collect()
}

fn stopping() -> Error {
    Error::failed("The daemon is stopping").hint("send it again")
}

/// Describes an upload in the same format as the result of `add`.
fn describe(fs: &Fs, upload: &StagedUpload, place: UploadPlace, began: Instant) -> Added {
    let receipt = if let UploadOutcome::Added(receipt) = &place.outcome { Some(receipt) } else { None };
    let report = receipt.and_then(|receipt| receipt.report.as_ref()).unwrap_or(&upload.report);
    let replicas = ConfirmedCopies::new(upload.replicas, report.min);
    let mut added = Added::new(upload.link.cid, upload.key.clone(), upload.path.join("/"), replicas);
    added.size = upload.size;
    added.chunks = upload.chunks;
    added.chunks_new = upload.chunks_new;
    added.seconds = began.elapsed().as_secs_f64();
    if let Some(receipt) = receipt {
        let changed = receipt::plain(fs, receipt);
        added.short = changed.short;
        added.warnings = changed.warnings;
        added.notes = receipt::notes(fs, receipt);
    }
    added.stored_as = place.reference;
    added
}
