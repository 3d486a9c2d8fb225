//! `ls [REF]`: lists stored, pinned or removed files and folders.

use std::cmp::Reverse;

use clap::Args;
use p2p_node_api::{
    client::ApiClient,
    commands::{
        ApiCommand,
        ls::{LsInsideRequest, LsRequest},
        names::LsRemovedRequest,
        pin::LsPinnedRequest,
        removed::LsRemovedInsideRequest,
    },
};
use p2p_node_daemon::{
    report::{CatalogueLine, DirectoryLine, EntryKind, RemovalScope, RemovedLine},
    settings::units::human_size,
};

use super::{
    columns::Columns,
    help, local_time, others,
    output::{CliFailure, Printer, all_results, call_checked, note},
    text,
};

/// Arguments of `ls`.
#[derive(Args, Clone, Debug)]
pub struct LsArgs {
    /// Folder to list: CID, CID/path/inside, NAME or PEER/NAME; without it, list all stored content (sorted by name
    /// up to 4,096 entries)
    #[arg(value_name = "REF")]
    pub reference: Option<String>,
    #[arg(long, help = help::FRESH, requires = "reference")]
    pub fresh: bool,
    /// List the content pinned on this machine
    #[arg(long, conflicts_with_all = ["reference", "fresh"])]
    pub pinned: bool,
    /// List what can be restored, and until when: removed folders, deleted files and deleted versions; with a REF, only
    /// those inside it
    #[arg(long, conflicts_with_all = ["fresh", "pinned"])]
    pub removed: bool,
    /// Show size, kind, CID, version, UTC time, machine with its id, and the full name
    #[arg(short, long)]
    pub long: bool,
    /// Ignored: dotfiles are always shown
    #[arg(short, hide = true)]
    pub all: bool,
}

/// Prints one line per entry.
pub(super) async fn run(args: LsArgs, client: &ApiClient, output: &mut Printer) -> Result<(), CliFailure> {
    let LsArgs { reference, fresh, pinned, removed, long, .. } = args;
    let mut columns = match reference {
        None if removed => list_removed(long, client, output).await?,
        None if pinned => list_catalogue(&LsPinnedRequest {}, long, client, output).await?,
        None => list_catalogue(&LsRequest {}, long, client, output).await?,
        Some(reference) if removed => list_removed_inside(reference, client, output).await?,
        Some(reference) => list_directory(LsInsideRequest { reference, fresh }, long, client, output).await?,
    };
    columns.finish(output)?;
    if columns.has_shortened() && !output.is_quiet() {
        output.flush()?;
        note("long names are shortened; -l shows them in full");
    }
    Ok(())
}

async fn list_catalogue(
    request: &impl ApiCommand<Answer = CatalogueLine>,
    long: bool,
    client: &ApiClient,
    output: &mut Printer,
) -> Result<Columns, CliFailure> {
    let mut lines = call_checked(client, request).await?;
    let mut columns = Columns::new(if long { &['>', '<', '<', '>', '<', '<', '<'] } else { &['~', '>', '>', '<'] });
    while let Some(line) = lines.next(|_| {}).await? {
        others::warn(&line.others);
        if line.incomplete {
            super::output::warn(&format!("The pin {} is incomplete, so part of it cannot be read offline.", line.name));
        }
        if output.is_json() {
            output.json(&line)?;
        } else if long {
            let row = vec![
                human_size(line.size),
                kind_name(line.kind).to_owned(),
                text::escape(&line.cid),
                format!("v{}", line.version),
                text::escape(&line.updated),
                text::peer(&line.publisher, line.publisher_label.as_deref()),
                text::escape(&line.name),
            ];
            columns.row(row, output)?;
        } else {
            let row = vec![
                marked_name(&line.name, line.kind),
                human_size(line.size),
                local_time::format(&line.updated),
                text::machine(&line.publisher, line.publisher_label.as_deref()),
            ];
            columns.row(row, output)?;
        }
    }
    Ok(columns)
}

async fn list_removed(long: bool, client: &ApiClient, output: &mut Printer) -> Result<Columns, CliFailure> {
    let mut lines = call_checked(client, &LsRemovedRequest { versions: true, paths: true }).await?;
    // Do not shorten names to fit the line, because the three timestamps of a version could leave no space for them.
    let mut columns = Columns::new(&['<', '>', '<', '<', '<']);
    // What was found is printed even if a folder cannot be read.
    while let Some(line) = lines.next(|_| {}).await.inspect_err(|_| drop(columns.finish(output)))? {
        if output.is_json() {
            output.json(&line)?;
            continue;
        }
        let machines: Vec<_> =
            line.waits_for.iter().map(|machine| text::machine(&machine.peer_id, machine.label.as_deref())).collect();
        let until = local_time::format(&line.until);
        let state = match line.scope {
            RemovalScope::Name if is_ahead(&line.until) => format!("kept until {until} by {}", machines.join(", ")),
            RemovalScope::Name => format!("waiting for {}", machines.join(", ")),
            RemovalScope::Version => {
                let machine = text::machine(&line.publisher, line.publisher_label.as_deref());
                format!("{}kept until {until}; deleted by {machine}", saved(&line))
            }
            RemovalScope::Path => fate(&line.until),
        };
        let state = match &line.moved_to {
            Some(place) => format!("moved to {}; {state}", text::escape(place)),
            None => state,
        };
        let size =
            if line.scope == RemovalScope::Path { size_of_path(line.size, line.kind) } else { human_size(line.size) };
        let mut row = vec![marked_name(&line.name, line.kind), size, local_time::format(&line.updated), state];
        row.extend(long.then(|| text::escape(&line.reference)));
        columns.row(row, output)?;
    }
    Ok(columns)
}

/// Formats the time at which a deleted version was saved, which helps to distinguish good versions from those written
/// by ransomware.
fn saved(line: &RemovedLine) -> String {
    match &line.saved {
        Some(time) => format!("saved {}; ", local_time::format(time)),
        None => String::new(),
    }
}

fn is_ahead(time: &str) -> bool {
    time.parse().is_ok_and(|time: jiff::Timestamp| time > jiff::Timestamp::now())
}

/// Describes how long a deleted path can still be restored.
fn fate(until: &str) -> String {
    if is_ahead(until) {
        format!("kept until {}", local_time::format(until))
    } else {
        "expires with its version".to_owned()
    }
}

async fn list_removed_inside(
    reference: String,
    client: &ApiClient,
    output: &mut Printer,
) -> Result<Columns, CliFailure> {
    let mut columns = Columns::new(&['>', '>', '<', '<']);
    let mut is_empty = true;
    // Deleted versions are only listed for people. The JSON output contains only deleted paths.
    if !output.is_json() {
        let answer = client.call(&LsRemovedRequest { versions: true, paths: false }).await?;
        let mut lines = all_results(answer, |_| {}).await?;
        // Sort by version, because versions that were deleted together arrive in arbitrary order.
        lines.sort_by_key(|line| Reverse(line.version));
        for line in lines {
            if line.scope == RemovalScope::Version && line.name == format!("{reference}@{}", line.version) {
                is_empty = false;
                let name = marked_name(&line.name, line.kind);
                let state = saved(&line) + &fate(&line.until);
                let row = vec![local_time::format(&line.updated), human_size(line.size), state, name];
                columns.row(row, output)?;
            }
        }
    }
    let mut lines = call_checked(client, &LsRemovedInsideRequest { reference }).await?;
    // What was found is printed even if a version cannot be read.
    while let Some(line) = lines.next(|_| {}).await.inspect_err(|_| drop(columns.finish(output)))? {
        is_empty = false;
        if output.is_json() {
            output.json(&line)?;
        } else {
            let row = vec![
                local_time::format(&line.updated),
                size_of_path(line.size, line.kind),
                fate(&line.until),
                marked_name(&line.reference, line.kind),
            ];
            columns.row(row, output)?;
        }
    }
    if is_empty {
        output.note_for_people("no deleted files were found in the stored versions");
    }
    Ok(columns)
}

async fn list_directory(
    request: LsInsideRequest,
    long: bool,
    client: &ApiClient,
    output: &mut Printer,
) -> Result<Columns, CliFailure> {
    let lines = call_checked(client, &request).await?;
    let mut columns = Columns::new(if long { &['>', '<', '<', '<'] } else { &['~', '>'] });
    let row = |line: DirectoryLine| {
        let size = human_size(line.size);
        if long {
            vec![size, kind_name(line.kind).to_owned(), text::escape(&line.cid), text::escape(&line.name)]
        } else {
            vec![marked_name(&line.name, line.kind), size]
        }
    };
    columns.add_results(lines, row, output).await?;
    others::warn(&others::query(client, &request.reference).await);
    Ok(columns)
}

/// Formats the size of a path in an earlier version. A folder's size includes its directory listings, so it is shown as
/// an upper bound.
pub(super) fn size_of_path(bytes: u64, kind: EntryKind) -> String {
    let size = human_size(bytes);
    if kind == EntryKind::Directory { format!("<{size}") } else { size }
}

/// Escapes a name, and marks a folder with a slash.
fn marked_name(name: &str, kind: EntryKind) -> String {
    text::escape(name) + if kind == EntryKind::Directory { "/" } else { "" }
}

/// Returns the display name of `kind`.
pub(super) fn kind_name(kind: EntryKind) -> &'static str {
    match kind {
        EntryKind::File => "file",
        EntryKind::Directory => "directory",
        EntryKind::Symlink => "symlink",
        EntryKind::Encrypted => "encrypted",
    }
}
