//! The model test's operations. Each declares its intended change to the model, and then makes that change through one
//! frontend.

use std::{fs, io::Cursor, path::Path, time::Duration};

use p2p_node::{
    AddOptions,
    api::commands::{
        add::AddRequest,
        edit::{MkdirRequest, MvRequest},
        release::ReleaseRequest,
        restore::RestoreRequest,
        rm::RmRequest,
        space::ForgetRequest,
        sync::{SyncStartRequest, SyncStopRequest},
    },
    folder::sync::flush_watches,
    report::{ChunkerChoice, EntryKind, SyncState},
};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tokio::{
    io::AsyncWriteExt as _,
    time::{Instant, timeout},
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    SETTLE, World, events,
    invariants::{self, Verdict},
    record::{Claim, Ending, Intent, Way},
    steps::{PATHS, Pace, Step},
};
use crate::{
    client::{Answer, Client, Failure, Login, Tree},
    machines::files_below,
    mounted::Mounted,
};

/// How long the user waits for an operation before interrupting it.
const PATIENCE: Duration = Duration::from_secs(100);

impl World {
    /// Runs an operation at the step's pace, records it in the model, and checks the invariants that must hold
    /// immediately.
    async fn attempt(&mut self, step: &Step, intent: Intent, call: impl Future<Output = Answer>) -> Verdict<Ending> {
        let (machine, name) = (step.machine, step.name);
        let has_quorum = self.machines.quorum().contains(&machine);
        let answer = self.at_pace(step, call).await;
        let ending = match &answer {
            Ok(()) => Ending::Acknowledged,
            Err(failure) if failure.is_refusal && !self.machines.is_full(machine) => Ending::Refused,
            Err(_) => Ending::Undecided,
        };
        tracing::info!("{ending:?}: {answer:?}");
        invariants::on_answer(self, step, &intent, &answer)?;
        self.record.apply(machine, name, &intent, ending, has_quorum);
        self.record.may_spread(&self.machines.groups());
        if let Pace::Killed(_) = step.pace {
            self.machines.kill(machine).await;
        } else if step.pace == Pace::Settled && ending == Ending::Acknowledged {
            invariants::on_acknowledgement(self, step, &intent).await?;
        }
        Ok(ending)
    }

    pub(super) async fn at_pace<T>(&self, step: &Step, call: impl Future<Output = Answer<T>>) -> Answer<T> {
        let limit = if let Pace::Killed(after) = step.pace { Duration::from_millis(after) } else { PATIENCE };
        timeout(limit, call).await.unwrap_or_else(|_| Err(Failure::undecided("it was interrupted")))
    }

    fn client(&self, step: &Step) -> Client {
        self.machines.client(step.machine)
    }

    fn exists(&mut self, step: &Step) -> bool {
        self.record.name(step.name).files.is_some()
    }

    /// Returns whether the step's machine can remove the name. It cannot if it already has versions of that name in the
    /// trash, because a repeated `rm` selects those rather than a newer folder with the same name.
    fn is_removable(&mut self, step: &Step) -> bool {
        self.exists(step) && !self.record.name(step.name).has_part_of_trash.contains(&step.machine)
    }

    /// Returns the step's path if it exists in the name, and otherwise some other path that does.
    fn existing_path(&mut self, step: &Step) -> Option<String> {
        let files = self.record.name(step.name).files.as_ref()?;
        // A restored version may contain the lock file of a `look` step. It is skipped, because changing a lock file
        // does not claim the name.
        let other = files.iter().find(|(path, _)| !path.starts_with(".~lock"));
        files.get_key_value(step.path).or(other).map(|(path, _)| path.clone())
    }

    /// Makes `folder` a copy of the name, or empty if there is no such name. Returns whether that worked.
    async fn check_out(&mut self, step: &Step, folder: &Path) -> bool {
        let _was_absent = fs::remove_dir_all(folder);
        fs::create_dir_all(folder.parent().expect("a home")).expect("a writable directory");
        let client = self.client(step);
        let Some(listed) = client.ls_if_caught_up().await else { return false };
        let is_listed = listed.iter().any(|line| line.name == step.name);
        // A `get` that skipped something, such as unreachable attributes, has not made a copy.
        !is_listed || client.library().get(step.name, folder).await.is_ok_and(|got| got.skipped.is_empty())
    }

    /// Writes new content to the step's path in `folder`. The write is atomic, so a watcher never sees a partial file.
    fn write(&mut self, step: &Step, folder: &Path) -> String {
        let (content, path) = (self.record.new_content(), folder.join(step.path));
        let draft = self.machines.home(step.machine, "draft");
        fs::create_dir_all(path.parent().expect("a folder")).expect("a writable directory");
        fs::write(&draft, &content).and_then(|()| fs::rename(draft, path)).expect("a writable directory");
        content
    }

    /// Returns a path that was never used.
    fn new_folder(&mut self, step: &Step) -> std::path::PathBuf {
        self.machines.home(step.machine, &format!("{}/{}", self.record.next_number(), step.name))
    }
}

fn change<const N: usize>(way: Way, writes: [(&str, Option<&str>); N], is_valid: bool) -> Intent {
    let writes = writes.into_iter().map(|(path, content)| (path.to_owned(), content.map(str::to_owned)));
    Intent { way, writes: writes.collect(), is_valid }
}

pub fn whole(way: Way, tree: Tree) -> Intent {
    Intent { way, writes: tree.into_iter().map(|(path, content)| (path, Some(content))).collect(), is_valid: true }
}

fn read_folder(folder: &Path) -> Tree {
    let inside = |path: &Path| path.strip_prefix(folder).expect("it is inside").display().to_string();
    files_below(folder).iter().map(|path| (inside(path), fs::read_to_string(path).expect("a file"))).collect()
}

/// Marks a failure as undecided, because an earlier request of the same operation may already have changed something.
fn undecided(failure: Failure) -> Failure {
    Failure { is_refusal: false, ..failure }
}

pub async fn add_path(client: &Client, path: &Path, options: Value) -> Answer {
    client.command::<AddRequest>(json!({ "path": path, "shown": "it", "options": options })).await.map(drop)
}

/// Runs `get`, changes one file, and runs `add --name`.
pub async fn add(world: &mut World, step: &Step) -> Verdict {
    let options = json!({ "name": step.name });
    add_changed(world, step, async |client, folder| add_path(client, folder, options).await).await.map(drop)
}

pub async fn add_with_policy(world: &mut World, step: &Step) -> Verdict {
    let options = json!({ "name": step.name, "keep": 0, "replicas": 4, "encrypt": "random" });
    let was_certain = world.record.is_certain(step.machine, step.name);
    let ending = add_changed(world, step, async |client, folder| add_path(client, folder, options).await).await?;
    if ending == Ending::Acknowledged {
        world.record.name(step.name).seal();
    }
    if ending == Ending::Acknowledged && was_certain && world.record.is_certain(step.machine, step.name) {
        world.record.name(step.name).has_policy = true;
    }
    Ok(())
}

pub async fn library_add(world: &mut World, step: &Step) -> Verdict {
    let options = AddOptions { name: Some(step.name.to_owned()), ..AddOptions::default() };
    let add = async |client: &Client, folder: &Path| Ok(client.library().add_path(folder, options).await.map(drop)?);
    add_changed(world, step, add).await.map(drop)
}

async fn add_changed(
    world: &mut World,
    step: &Step,
    add: impl AsyncFnOnce(&Client, &Path) -> Answer,
) -> Verdict<Ending> {
    let (client, folder) = (world.client(step), world.new_folder(step));
    if !world.check_out(step, &folder).await {
        return Ok(Ending::Refused);
    }
    world.write(step, &folder);
    world.attempt(step, whole(Way::Add, read_folder(&folder)), add(&client, &folder)).await
}

pub async fn add_replace(world: &mut World, step: &Step) -> Verdict {
    let (client, folder) = (world.client(step), world.new_folder(step));
    world.write(step, &folder);
    let call = add_path(&client, &folder, json!({ "name": step.name, "replace": true }));
    world.attempt(step, whole(Way::Replace, read_folder(&folder)), call).await.map(drop)
}

pub async fn add_unnamed(world: &mut World, step: &Step) -> Verdict {
    let (client, content) = (world.client(step), world.record.new_content());
    let call = async { Ok(client.library().add(Cursor::new(content.clone()), AddOptions::default()).await?) };
    if let Ok(added) = world.at_pace(step, call).await {
        world.record.unnamed.insert(added.cid, content);
    }
    Ok(())
}

/// Adds a stream without a name. Halfway through, the machine goes offline until the other machines have freed the
/// first half.
pub async fn add_slowly(world: &mut World, step: &Step) -> Verdict {
    let (client, word) = (world.client(step), world.record.new_content());
    let content: String = (0..1000).map(|number| format!("{word}-{number} ")).collect();
    let (first, second) = content.as_bytes().split_at(content.len() / 2);
    let (mut pipe, stream) = tokio::io::duplex(content.len());
    let options = AddOptions { chunker: ChunkerChoice::Size(1024), ..AddOptions::default() };
    let adding = tokio::spawn(async move { client.library().add(stream, options).await });
    let _add_has_failed = pipe.write_all(first).await;
    world.wait(SETTLE).await;
    events::offline(world, step).await?;
    events::wait_grace(world, step).await?;
    events::online(world, step).await?;
    world.wait(SETTLE).await;
    let _add_has_failed = pipe.write_all(second).await;
    drop(pipe);
    if let Ok(Ok(Ok(added))) = timeout(PATIENCE, AbortOnDropHandle::new(adding)).await {
        world.record.unnamed.insert(added.cid, content);
    }
    Ok(())
}

pub async fn add_into(world: &mut World, step: &Step) -> Verdict {
    let (client, folder) = (world.client(step), world.new_folder(step));
    let (content, file) = (world.write(step, &folder), folder.join(step.path));
    let into = Path::new(step.name).join(step.path);
    let intent = change(Way::Edit, [(step.path, Some(&content))], world.exists(step));
    world.attempt(step, intent, add_path(&client, &file, json!({ "into": into.parent() }))).await.map(drop)
}

/// Creates the name and a folder in it. The model tracks only files, so it records only that the name exists.
pub async fn mkdir(world: &mut World, step: &Step) -> Verdict {
    let client = world.client(step);
    let request =
        json!({ "references": [format!("{}/empty-{}", step.name, world.record.next_number())], "parents": true });
    let call = async { client.command::<MkdirRequest>(request).await.map(drop) };
    world.attempt(step, change(Way::Edit, [], true), call).await.map(drop)
}

pub async fn rm(world: &mut World, step: &Step) -> Verdict {
    let (client, Some(path)) = (world.client(step), world.existing_path(step)) else { return Ok(()) };
    let request = json!({ "references": [format!("{}/{path}", step.name)] });
    let call = async { client.command::<RmRequest>(request).await.map(drop) };
    world.attempt(step, change(Way::Edit, [(&path, None)], true), call).await.map(drop)
}

pub async fn mv(world: &mut World, step: &Step) -> Verdict {
    let send = async |client: &Client, from: String, to: String| {
        client.command::<MvRequest>(json!({ "sources": [from], "destination": to, "force": true })).await.map(drop)
    };
    move_file(world, step, Way::Edit, send).await
}

pub async fn drive_move(world: &mut World, step: &Step) -> Verdict {
    let send = async |client: &Client, from: String, to: String| {
        client.http(Login::Drive, &format!("MOVE /dav/{from} /dav/{to}"), "").await.map(drop)
    };
    move_file(world, step, Way::Drive, send).await
}

async fn move_file(
    world: &mut World,
    step: &Step,
    way: Way,
    send: impl AsyncFnOnce(&Client, String, String) -> Answer,
) -> Verdict {
    let (client, Some(from)) = (world.client(step), world.existing_path(step)) else { return Ok(()) };
    let to = PATHS[usize::from(from == PATHS[0])];
    let source = format!("{}/{from}", step.name);
    let Ok(content) = client.http(Login::Drive, &format!("GET /dav/{source}"), "").await else { return Ok(()) };
    let intent = change(way, [(&from, None), (to, Some(&content))], true);
    world.attempt(step, intent, send(&client, source, format!("{}/{to}", step.name))).await.map(drop)
}

pub async fn rm_name(world: &mut World, step: &Step) -> Verdict {
    let (client, intent) = (world.client(step), change(Way::Remove, [], world.is_removable(step)));
    let call = async { client.command::<RmRequest>(json!({ "references": [step.name] })).await.map(drop) };
    world.attempt(step, intent, call).await.map(drop)
}

pub async fn library_remove(world: &mut World, step: &Step) -> Verdict {
    let (client, intent) = (world.client(step), change(Way::Remove, [], world.is_removable(step)));
    world.attempt(step, intent, async { Ok(client.library().remove(step.name).await.map(drop)?) }).await.map(drop)
}

/// Restores a removed name from the trash or, if the name exists, restores its previous version.
pub async fn restore(world: &mut World, step: &Step) -> Verdict {
    let (client, record) = (world.client(step), world.record.name(step.name));
    let (reference, tree) = if record.files.is_none() {
        let Some((tree, _)) = record.trashed.clone().filter(|(_, until)| Instant::now() < *until) else {
            return Ok(());
        };
        // If a drive emptied the name just before its removal, the name is restored with its earlier files, so the tree
        // is unknown.
        if tree.is_empty() {
            record.dispute();
        }
        (step.name.to_owned(), tree)
    } else {
        let versions = client.history(step.name).await.unwrap_or_default();
        let Some(version) = versions.iter().filter(|version| !version.removed).nth(1) else { return Ok(()) };
        let reference = invariants::version_reference(version);
        let Ok(tree) = client.tree(&reference).await else { return Ok(()) };
        (reference, tree)
    };
    // Restoring a version also restores the settings that the name had at that time.
    record.has_policy = false;
    let call = async { client.command::<RestoreRequest>(json!({ "reference": reference })).await.map(drop) };
    world.attempt(step, whole(Way::Replace, tree), call).await.map(drop)
}

/// Restores one file from the previous version.
pub async fn restore_path(world: &mut World, step: &Step) -> Verdict {
    let client = world.client(step);
    let versions = client.history(step.name).await.unwrap_or_default();
    let Some(version) = versions.iter().filter(|version| !version.removed).nth(1) else { return Ok(()) };
    let reference = format!("{}/{}", invariants::version_reference(version), step.path);
    let Ok(content) = client.cat(&reference).await else { return Ok(()) };
    // An encrypted version may have another key.
    let is_valid = world.exists(step) && versions.iter().all(|version| version.kind != EntryKind::Encrypted);
    let call = async { client.command::<RestoreRequest>(json!({ "reference": reference })).await.map(drop) };
    world.attempt(step, change(Way::Edit, [(step.path, Some(&content))], is_valid), call).await.map(drop)
}

/// Runs `forget` on all versions except the heads. Earlier files need no longer be restorable, but all current files
/// must remain.
pub async fn forget(world: &mut World, step: &Step) -> Verdict {
    let (client, request) = (world.client(step), json!({ "reference": step.name, "before": i64::MAX }));
    let _may_be_unknown = world.at_pace(step, client.command::<ForgetRequest>(request)).await;
    world.record.name(step.name).former.clear();
    Ok(())
}

pub async fn release(world: &mut World, step: &Step) -> Verdict {
    let (client, intent) = (world.client(step), change(Way::Release, [], world.exists(step)));
    let call = async { client.command::<ReleaseRequest>(json!({ "reference": step.name })).await.map(drop) };
    world.attempt(step, intent, call).await.map(drop)
}

/// Uploads a file through the dashboard. The file name is new, because the dashboard would append a number to a name
/// that is taken.
pub async fn upload(world: &mut World, step: &Step) -> Verdict {
    let (client, content) = (world.client(step), world.record.new_content());
    let intent = change(Way::Edit, [(&content, Some(&content))], world.exists(step));
    world.attempt(step, intent, upload_file(&client, step.name, &content)).await.map(drop)
}

/// Uploads a file that is named after its content. The content's hash selects between an archive upload and a resumable
/// upload.
pub async fn upload_file(client: &Client, name: &str, content: &str) -> Answer<()> {
    if Sha256::digest(content)[0].is_multiple_of(2) {
        return upload_archive(client, name, content).await;
    }
    let address = format!("/api/v1/uploads/{content}?into={name}&path={content}&size={}", content.len());
    for (offset, part) in [(0, &content[..1]), (1, &content[1..])] {
        client.http(Login::Dashboard, &format!("PUT {address}&offset={offset}"), part.to_owned()).await?;
    }
    let batch = json!({ "into": name, "ids": [content] }).to_string();
    let line = client.http(Login::Dashboard, "POST /api/v1/uploads", batch).await?;
    if line.contains(r#""outcome":"added""#) { Ok(()) } else { Err(Failure::undecided(line)) }
}

async fn upload_archive(client: &Client, name: &str, content: &str) -> Answer<()> {
    let (mut archive, mut header) = (tar::Builder::new(Vec::new()), tar::Header::new_gnu());
    header.set_size(content.len() as u64);
    header.set_mode(0o644);
    archive.append_data(&mut header, content, content.as_bytes()).expect("it is in memory");
    let line = format!("POST /api/v1/upload?job={content}&into={name}");
    client.http(Login::Dashboard, &line, archive.into_inner().expect("it is in memory")).await.map(drop)
}

pub async fn drive_put(world: &mut World, step: &Step) -> Verdict {
    let (client, content) = (world.client(step), world.record.new_content());
    // Odd-numbered machines are written through the URL for Nextcloud clients, with a device's own login.
    let mut device = (step.machine % 2 == 1).then(|| client.new_device(&[], false).1);
    // A device replaces only a file that it has read. Otherwise both files would be kept.
    if let Some(password) = &device {
        let get = format!("GET /remote.php/webdav/{}/{}", step.name, step.path);
        if client.http(Login::App(password), &get, "").await.is_err_and(|failure| failure.status != Some(404)) {
            device = None;
        }
    }
    let login = device.as_deref().map_or(Login::Drive, Login::App);
    let top = if device.is_some() { "remote.php/webdav" } else { "dav" };
    let file = format!("/{top}/{}/{}", step.name, step.path);
    let intent = change(Way::Drive, [(step.path, Some(&content))], world.exists(step));
    let call = async {
        let put = async || client.http(login, &format!("PUT {file}"), content.clone()).await.map(drop);
        match (put().await, file.rsplit_once('/')) {
            (Err(Failure { status: Some(409), .. }), Some((folder, _))) if step.path.contains('/') => {
                client.http(login, &format!("MKCOL {folder}"), "").await?;
                put().await.map_err(undecided)
            }
            (answer, _) => answer,
        }
    };
    world.attempt(step, intent, call).await.map(drop)
}

pub async fn drive_delete(world: &mut World, step: &Step) -> Verdict {
    let (client, Some(path)) = (world.client(step), world.existing_path(step)) else { return Ok(()) };
    let call = async { client.http(Login::Drive, &format!("DELETE /dav/{}/{path}", step.name), "").await.map(drop) };
    world.attempt(step, change(Way::Drive, [(&path, None)], true), call).await.map(drop)
}

pub async fn mount_write(world: &mut World, step: &Step) -> Verdict {
    let mounted = Mounted::on(&world.client(step)).await;
    let content = world.record.new_content();
    let file = format!("{}/{}", step.name, step.path);
    let intent = change(Way::Drive, [(step.path, Some(&content))], world.exists(step));
    let call = async move {
        match (mounted.write(&file, &content).await.map_err(Failure::from), file.rsplit_once('/')) {
            (Err(Failure { status: Some(404), .. }), Some((folder, _))) if step.path.contains('/') => {
                mounted.mkdir(folder).await?;
                mounted.write(&file, &content).await.map_err(|fault| undecided(fault.into()))
            }
            (answer, _) => answer,
        }
    };
    world.attempt(step, intent, call).await.map(drop)
}

pub async fn mount_move(world: &mut World, step: &Step) -> Verdict {
    let send =
        async |client: &Client, from: String, to: String| Ok(Mounted::on(client).await.rename(&from, &to).await?);
    move_file(world, step, Way::Drive, send).await
}

pub async fn mount_delete(world: &mut World, step: &Step) -> Verdict {
    let Some(path) = world.existing_path(step) else { return Ok(()) };
    let client = world.client(step);
    let call = async { Ok(Mounted::on(&client).await.remove(&format!("{}/{path}", step.name), false).await?) };
    world.attempt(step, change(Way::Drive, [(&path, None)], true), call).await.map(drop)
}

/// Changes a file in the machine's one-way folder, and runs `sync`. The folder starts as a copy of the name.
pub async fn sync(world: &mut World, step: &Step) -> Verdict {
    let folder = world.machines.home(step.machine, step.name);
    let is_new = !world.record.name(step.name).syncing.contains(&step.machine);
    if is_new && !world.check_out(step, &folder).await {
        return Ok(());
    }
    world.write(step, &folder);
    if is_new {
        // Like an add, a first `sync` may replace the machine's own earlier files.
        world.record.recall_own(step.machine, step.name);
    }
    world.record.name(step.name).syncing.insert(step.machine);
    let ending = run_sync(world, step, false).await?;
    if is_new && ending == Ending::Refused && world.machines.is_running(step.machine) {
        // Stop the sync, because the daemon may otherwise keep the folder and retry.
        let _unknown = world.client(step).command::<SyncStopRequest>(json!({ "path": folder })).await;
        world.record.name(step.name).syncing.remove(&step.machine);
    } else if ending == Ending::Refused {
        // The watcher will report the change again, so the refused change may still take effect.
        let intent = whole(Way::Sync, read_folder(&folder));
        world.record.apply(step.machine, step.name, &intent, Ending::Undecided, false);
    }
    Ok(())
}

/// Deletes a file in the one-way folder. It never deletes the last file, because that would need a confirmation.
pub async fn sync_delete(world: &mut World, step: &Step) -> Verdict {
    let folder = world.machines.home(step.machine, step.name);
    let files = files_below(&folder);
    if files.len() < 2 || !world.record.name(step.name).syncing.contains(&step.machine) {
        return Ok(());
    }
    fs::remove_file(files.iter().min().expect("two files")).expect("a writable directory");
    sync(world, step).await
}

pub async fn sync_confirm(world: &mut World, step: &Step) -> Verdict {
    if world.record.name(step.name).syncing.contains(&step.machine) {
        run_sync(world, step, true).await?;
    }
    Ok(())
}

async fn run_sync(world: &mut World, step: &Step, confirm: bool) -> Verdict<Ending> {
    let (client, folder) = (world.client(step), world.machines.home(step.machine, step.name));
    let request = json!({ "path": folder, "options": {}, "confirm": confirm, "replace": false });
    let (tree, mut state) = (read_folder(&folder), None);
    // Deliver pending watcher events first. An event that arrived after the scan would leave the folder in the state
    // `Saving`.
    flush_watches();
    let call = async {
        let line = client.command::<SyncStartRequest>(request).await?.remove(0);
        state = Some(line.state);
        if line.state == SyncState::InStep { Ok(()) } else { Err(Failure::undecided(line.summary)) }
    };
    let ending = world.attempt(step, whole(Way::Sync, tree.clone()), call).await?;
    if let Some(state) = state.filter(|_| step.pace == Pace::Settled) {
        invariants::on_sync(world, step, &tree, state, confirm).await?;
    }
    Ok(ending)
}

pub async fn sync_stop(world: &mut World, step: &Step) -> Verdict {
    let request = json!({ "path": world.machines.home(step.machine, step.name) });
    if world.client(step).command::<SyncStopRequest>(request).await.is_ok() {
        let record = world.record.name(step.name);
        record.syncing.remove(&step.machine);
        record.claim = Claim::Open;
        let has_quorum = world.machines.quorum().contains(&step.machine);
        let intent = change(Way::Release, [], true);
        world.record.apply(step.machine, step.name, &intent, Ending::Acknowledged, has_quorum);
    }
    Ok(())
}

/// Returns the path of a restic file in REST requests, and its path in the stored repository.
fn restic_paths(kind: &str, content: &str) -> (String, String) {
    let id = p2p_tests::drive::restic_id(content);
    let stored = if kind == "data" { format!("data/{}/{id}", &id[..2]) } else { format!("{kind}/{id}") };
    (format!("{kind}/{id}"), stored)
}

async fn restic(client: &Client, step: &Step, method: &str, path: &str, body: &str) -> Answer<String> {
    client.http(Login::Restic, &format!("{method} /restic/{}/{path}", step.name), body.to_owned()).await
}

/// Runs `work` under a lock, as every restic command does.
async fn with_lock(client: &Client, step: &Step, lock: &str, work: impl Future<Output = Answer>) -> Answer {
    let (path, _) = restic_paths("locks", lock);
    restic(client, step, "POST", &path, lock).await?;
    let answer = work.await;
    let _stays_as_a_stale_lock = restic(client, step, "DELETE", &path, "").await;
    answer
}

/// Simulates `restic backup`, preceded by `restic init` if there is no repository.
pub async fn restic_backup(world: &mut World, step: &Step) -> Verdict {
    let (client, lock) = (world.client(step), world.record.new_content());
    let files = ["data", "index", "snapshots"].map(|kind| (kind, world.record.new_content()));
    let mut tree: Tree = files.iter().map(|(kind, content)| (restic_paths(kind, content).1, content.clone())).collect();
    let is_new = match restic(&client, step, "GET", "config", "").await {
        Ok(_) => false,
        Err(Failure { status: Some(404), .. }) => true,
        Err(_) => return Ok(()),
    };
    tree.extend(is_new.then(|| ("config".to_owned(), "config".to_owned())));
    let save = async {
        for (index, (kind, content)) in files.iter().enumerate() {
            let answer = restic(&client, step, "POST", &restic_paths(kind, content).0, content).await;
            answer.map_err(|failure| if index > 0 { undecided(failure) } else { failure })?;
        }
        Ok(())
    };
    let call = async {
        if is_new {
            restic(&client, step, "POST", "?create=true", "").await?;
            restic(&client, step, "POST", "config", "config").await.map_err(undecided)?;
        }
        with_lock(&client, step, &lock, save).await.map_err(|failure| if is_new { undecided(failure) } else { failure })
    };
    world.attempt(step, whole(Way::Restic, tree), call).await.map(drop)
}

pub async fn restic_forget(world: &mut World, step: &Step) -> Verdict {
    let (client, lock) = (world.client(step), world.record.new_content());
    let mut paths = world.record.name(step.name).files.iter().flat_map(Tree::keys);
    let Some(path) = paths.find(|path| path.starts_with("snapshots/")).cloned() else { return Ok(()) };
    // Skip the step if the machine does not have the snapshot, because the deletion would then succeed without any
    // effect.
    if restic(&client, step, "GET", &path, "").await.is_err() {
        return Ok(());
    }
    let call = with_lock(&client, step, &lock, async { restic(&client, step, "DELETE", &path, "").await.map(drop) });
    world.attempt(step, change(Way::Restic, [(&path, None)], true), call).await.map(drop)
}

/// Simulates `restic snapshots`.
pub async fn restic_look(world: &mut World, step: &Step) -> Verdict {
    let (client, lock) = (world.client(step), world.record.new_content());
    let before = client.history(step.name).await.unwrap_or_default();
    let list = async { restic(&client, step, "GET", "snapshots/", "").await.map(drop) };
    let _may_be_offline = world.at_pace(step, with_lock(&client, step, &lock, list)).await;
    invariants::reading_makes_no_version(world, step, &before).await
}

/// Checks that the restic password, the drive password and limited logins are refused outside their scope.
pub async fn wrong_password(world: &mut World, step: &Step) -> Verdict {
    let (client, name) = (world.client(step), step.name);
    let (phone, app) = client.new_device(&["elsewhere"], false);
    let (_, reader) = client.new_device(&[name], true);
    let requests = [
        (Login::Phone(&phone), format!("GET /content/{name}/{}", step.path)),
        (Login::Phone(&phone), format!("GET /api/v1/history?reference={name}")),
        (Login::App(&app), format!("GET /dav/{name}/{}", step.path)),
        (Login::App(&app), format!("MOVE /dav/{name} /dav/elsewhere")),
        (Login::App(&reader), format!("DELETE /dav/{name}")),
        (Login::Friend, format!("PROPFIND /remote.php/webdav/{name}")),
        (Login::Restic, format!("POST /restic/{name}/{}", restic_paths("locks", "").0)),
        (Login::Restic, format!("GET /dav/{name}/{}", step.path)),
        (Login::Drive, "GET /api/v1/ls".to_owned()),
        (Login::Drive, format!("GET /content/{name}/{}", step.path)),
        (Login::Friend, format!("GET /content/{name}/{}", step.path)),
        (Login::Friend, format!("DELETE /dav/{name}")),
    ];
    // restic may make a repository of a folder in which no version has a file.
    let is_empty = client.tree(name).await.is_ok_and(|tree| tree.is_empty());
    for (login, line) in requests.into_iter().filter(|(_, line)| !(is_empty && line.starts_with("POST /restic/"))) {
        invariants::a_password_opens_one_frontend(&line, &client.http(login, &line, "").await)?;
    }
    Ok(())
}
