//! Dashboard routes for this machine's backups, and for the friends whose backups it keeps.

use axum::{
    Router,
    extract::State,
    routing::{get, post},
};
use p2p_node_api::{
    commands::{
        ApiCommand,
        backup::{BackupAddRequest, BackupRmRequest, BackupRunRequest},
        friend::{FriendAddRequest, FriendListRequest, FriendRmRequest},
    },
    http::commands::run_command,
    routes::ApiState,
    wire::WirePath,
};
use p2p_node_daemon::{
    backups::{BackupChoices, BackupLocation},
    error::Error,
    node::LocalNode,
    settings::{peer_address, units::parse_size},
};
use serde::Deserialize;

use crate::{
    answer::{JsonAnswer, SentJson, json},
    folders::absolute,
};

#[derive(Deserialize)]
struct AskedBackup {
    name: String,
    #[serde(flatten)]
    place: AskedPlace,
    /// The network's recovery code, from which the backup's password is then derived.
    recovery: Option<String>,
    /// Another address of the friend's machine.
    connect: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum AskedPlace {
    Path(String),
    Code(String),
}

#[derive(Deserialize)]
struct AskedFriend {
    name: String,
    size: Option<String>,
    path: Option<String>,
}

pub(crate) fn routes(api: ApiState<LocalNode>) -> Router {
    Router::new()
        .route("/api/v1/backup-add", post(add_backup))
        .route("/api/v1/backup-run", post(forward::<BackupRunRequest>))
        .route("/api/v1/backup-rm", post(forward::<BackupRmRequest>))
        .route("/api/v1/friend", get(async |State(api)| run_command(api, FriendListRequest {}).await))
        .route("/api/v1/friend-add", post(add_friend))
        .route("/api/v1/friend-rm", post(forward::<FriendRmRequest>))
        .with_state(api)
}

async fn forward<V: ApiCommand>(State(api): State<ApiState<LocalNode>>, sent: SentJson<V>) -> JsonAnswer {
    Ok(run_command(api, json(sent)?).await)
}

async fn add_backup(State(api): State<ApiState<LocalNode>>, sent: SentJson<AskedBackup>) -> JsonAnswer {
    let AskedBackup { name, place, recovery, connect } = json(sent)?;
    let target = match place {
        AskedPlace::Path(typed) => absolute(&typed)?.to_string_lossy().into_owned(),
        AskedPlace::Code(pasted) => BackupLocation::friend_code(&pasted)?,
    };
    let mut location = BackupLocation { target, recovery: Vec::from_iter(recovery), ..BackupLocation::default() };
    location.link.connect.extend(connect.as_deref().map(peer_address).transpose().map_err(Error::usage)?);
    Ok(run_command(api, BackupAddRequest { name, location, choices: BackupChoices::default() }).await)
}

async fn add_friend(State(api): State<ApiState<LocalNode>>, sent: SentJson<AskedFriend>) -> JsonAnswer {
    let AskedFriend { name, size, path } = json(sent)?;
    let size = size.as_deref().map(parse_size).transpose().map_err(Error::usage)?;
    let directory = path.as_deref().map(absolute).transpose()?.map(WirePath);
    Ok(run_command(api, FriendAddRequest { name, size, directory, link: Default::default() }).await)
}
