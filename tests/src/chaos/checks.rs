//! Checks the live cluster: that all copies exist after each repair, and that all invariants hold at the end.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, thread,
    time::{Duration, Instant},
};

use p2p_protocol::{
    ChunkRef, Cid,
    manifest::{ChunkListing, ManifestForm},
};
use serde_json::Value;

use super::{
    COPIES, ChaosRun, GRACE,
    invariants::{self, CatalogueListing, ChunkRoles, ClusterSnapshot, Violation},
    model::ContentStatus,
    workload::{self, ReadOutcome},
};
use crate::process::{placement, tree, wait::sleep_tick};

/// Time limit for final convergence on a busy host. Garbage collection waits for a catalogue sync with every peer seen
/// within seven grace periods.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(8 * GRACE.as_secs() + 180);
/// Maximum number of contents to add in search of a file that is long enough to sabotage. A quarter of the contents are
/// trees, and only a few files are too short.
const SABOTAGE_ATTEMPTS: u64 = 16;
/// Maximum violations reported per kind.
const MAX_REPORTED: usize = 5;

/// Asks a node for a content's chunks and records them in the model, with the manifest's chunks.
pub fn record_chunks(chaos: &ChaosRun, content: u64, cid: &str, node: usize) {
    let output = chaos.cluster.run(node, ["stat", cid]).filter(|output| output.code == 0);
    let Some(rows) = output.and_then(|output| output.json()["placement"].as_array().cloned()) else { return };
    let entries: Option<Vec<ChunkRef>> = rows.iter().map(entry).collect();
    let Some(mut entries) = entries else {
        return chaos.log.violation("broken", format!("stat of {cid} at {node} has a malformed row: {rows:?}"));
    };
    let mut chunks: BTreeSet<String> = entries.iter().map(|entry| entry.cid.to_string()).collect();
    entries.sort_by_key(ChunkRef::key);
    let mut manifest_chunks = Vec::new();
    match ChunkListing::build(ManifestForm::PrefixTree, entries, &mut manifest_chunks) {
        Ok(_) => chunks.extend(manifest_chunks.iter().map(|chunk| chunk.cid().to_string())),
        Err(error) => return chaos.log.violation("broken", format!("stat of {cid} at {node}: {error}")),
    }
    chaos.model().set_chunks(content, chunks);
}

fn entry(row: &Value) -> Option<ChunkRef> {
    let cid: Cid = row["cid"].as_str()?.parse().ok()?;
    Some(ChunkRef { cid, length: u32::try_from(row["size"].as_u64()?).ok()? })
}

/// Checks that all kept content is on its replica set, so that copies may be destroyed again. A chunk without any copy
/// is recorded as a violation at once.
///
/// # Errors
///
/// Describes the first condition that does not hold yet.
pub fn check_repaired(chaos: &ChaosRun) -> Result<(), String> {
    if !chaos.model().may_check_repair() {
        return Err("an add that started before the damage is still running".into());
    }
    let kept = chaos.model().all(ContentStatus::Kept);
    let short = chaos.model().all(ContentStatus::UnderReplicated);
    record_missing_chunks(chaos, kept.iter().chain(&short));
    check_peers_known(chaos)?;
    let stores = stores(chaos)?;
    for content in &kept {
        check_placed(chaos, *content, &stores)?;
    }
    let completed: Vec<u64> =
        short.into_iter().filter(|content| check_placed(chaos, *content, &stores).is_ok()).collect();
    chaos.model().mark_repaired(&completed);
    Ok(())
}

/// Returns the published chunks that have too few copies, whatever content they belong to.
///
/// # Errors
///
/// Fails if a node does not answer.
pub fn short_chunks(chaos: &ChaosRun) -> Result<BTreeSet<String>, String> {
    let stores = stores(chaos)?;
    let published = stores.iter().flatten().filter(|(_, role)| *role == "replica").map(|(chunk, _)| chunk);
    let is_short = |chunk: &&String| stores.iter().filter(|store| store.contains_key(*chunk)).count() < COPIES;
    Ok(published.filter(is_short).cloned().collect())
}

/// Returns whether the other nodes that answer have every published chunk of `node`.
pub fn is_dispensable(chaos: &ChaosRun, node: usize) -> bool {
    let chunks_of =
        |node| Some(chaos.cluster.run(node, ["stat", "--local"]).filter(|output| output.code == 0)?.json_lines());
    let Some(own) = chunks_of(node) else { return false };
    let others = (0..chaos.cluster.count()).filter(|other| *other != node).filter_map(chunks_of);
    let elsewhere: BTreeSet<_> = others.flatten().map(|line| line["cid"].to_string()).collect();
    own.iter().all(|line| line["role"] != "replica" || elsewhere.contains(&line["cid"].to_string()))
}

/// Checks that each chunk of a content is on at least its replica set.
fn check_placed(chaos: &ChaosRun, content: u64, stores: &ChunkRoles) -> Result<(), String> {
    let chunks = chaos.model().content(content).and_then(|content| content.chunks.clone());
    let Some(chunks) = chunks else { return Err(format!("the chunks of {content} are not known")) };
    let peers = chaos.cluster.peers();
    for chunk in chunks {
        let nearest = placement::closest(&chunk, peers.iter().map(String::as_str), COPIES);
        if stores.iter().all(|store| !store.contains_key(&chunk)) && chaos.model().is_settled(content) {
            let text = format!("{chunk} of {content} is on no disk");
            chaos.log.violation("lost", &text);
            return Err(text);
        }
        let lacking = |node: &usize| nearest.contains(&peers[*node].as_str()) && !stores[*node].contains_key(&chunk);
        if let Some(node) = (0..peers.len()).find(lacking) {
            return Err(format!("{chunk} of {content} is not at {node}"));
        }
    }
    Ok(())
}

/// Records the chunks of each of `contents` whose chunks the model lacks.
pub fn record_missing_chunks<'a>(chaos: &ChaosRun, contents: impl IntoIterator<Item = &'a u64>) {
    for number in contents {
        let content = chaos.model().content(*number).cloned();
        if let Some(cid) = content.filter(|content| content.chunks.is_none()).and_then(|content| content.cid) {
            record_chunks(chaos, *number, &cid, *number as usize % chaos.cluster.count());
        }
    }
}

fn check_peers_known(chaos: &ChaosRun) -> Result<(), String> {
    let others = chaos.cluster.count() as u64 - 1;
    for (node, status) in query_all(chaos, &["status"])?.into_iter().enumerate() {
        let known = status.first().and_then(|status| status["known_peers"].as_u64());
        if known != Some(others) {
            return Err(format!("{node} knows {known:?} of {others} others"));
        }
    }
    Ok(())
}

fn stores(chaos: &ChaosRun) -> Result<ChunkRoles, String> {
    let text = |line: &Value, name: &str| line[name].as_str().unwrap_or_default().to_owned();
    let all = query_all(chaos, &["stat", "--local"])?;
    Ok(all.iter().map(|lines| lines.iter().map(|line| (text(line, "cid"), text(line, "role"))).collect()).collect())
}

/// Runs a command on all nodes in parallel and returns their JSON lines.
fn query_all(chaos: &ChaosRun, args: &[&str]) -> Result<Vec<Vec<Value>>, String> {
    let all = thread::scope(|scope| {
        let asked: Vec<_> = (0..chaos.cluster.count())
            .map(|node| scope.spawn(move || chaos.cluster.run(node, args).filter(|output| output.code == 0)))
            .collect();
        asked.into_iter().map(|asked| asked.join().ok().flatten()).collect::<Vec<_>>()
    });
    let answers = all.into_iter().enumerate();
    answers.map(|(node, output)| Ok(output.ok_or(format!("{node} does not answer"))?.json_lines())).collect()
}

/// Runs the final checks: waits for convergence, then reads all content from every node.
pub fn run(chaos: &ChaosRun) {
    chaos.log.event("waiting for convergence");
    wait_for_convergence(chaos);
    if chaos.config.sabotage && chaos.log.violations().is_empty() {
        sabotage(chaos);
        wait_for_convergence(chaos);
    }
    if chaos.log.violations().is_empty() {
        read_everywhere(chaos);
    }
    if chaos.log.violations().is_empty() {
        verify_all_disks(chaos);
    }
    let model = chaos.model();
    for (name, status) in [
        ("kept", ContentStatus::Kept),
        ("short", ContentStatus::UnderReplicated),
        ("removed", ContentStatus::Removed),
        ("unsure", ContentStatus::Unsure),
    ] {
        chaos.log.add(name, model.all(status).len() as u64);
    }
}

/// Waits until all invariants hold. Records the violations on data loss or timeout.
fn wait_for_convergence(chaos: &ChaosRun) {
    let began = Instant::now();
    let mut last_logged = String::new();
    loop {
        let violations = find_violations(chaos);
        if violations.is_empty() {
            chaos.log.record_max("quiet_s", began.elapsed().as_secs());
            // Under-replicated content that is now complete must be read too.
            if let Err(why) = check_repaired(chaos) {
                chaos.log.event(format!("no longer converged: {why}"));
            }
            return chaos.log.event("converged: catalogues equal, copies placed, removed content freed");
        }
        let lost = violations.iter().any(|(kind, _)| *kind == "lost");
        if lost || began.elapsed() > CONVERGENCE_TIMEOUT {
            let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
            for (kind, text) in violations {
                let count = counts.entry(kind).or_default();
                *count += 1;
                if *count <= MAX_REPORTED {
                    chaos.log.violation(kind, text);
                }
            }
            return;
        }
        let (kind, text) = &violations[0];
        let now = format!("{} checks still fail, such as {kind}: {text}", violations.len());
        if now != last_logged {
            chaos.log.event(&now);
            last_logged = now;
        }
        (0..10).for_each(|_| sleep_tick());
    }
}

/// Returns the current violations, each with its counter name.
fn find_violations(chaos: &ChaosRun) -> Vec<Violation> {
    if let Some((node, reported)) = chaos.cluster.find_crashed(|_| true) {
        return vec![("broken", format!("{node} exited unexpectedly: {reported}"))];
    }
    let [kept, short] = [ContentStatus::Kept, ContentStatus::UnderReplicated].map(|status| chaos.model().all(status));
    record_missing_chunks(chaos, kept.iter().chain(&short));
    match check_peers_known(chaos).and_then(|()| take_snapshot(chaos)) {
        Ok(snapshot) => invariants::violations(&chaos.model(), &snapshot),
        Err(why) => vec![("unequal", why)],
    }
}

/// Collects the chunks and catalogue of every node.
fn take_snapshot(chaos: &ChaosRun) -> Result<ClusterSnapshot, String> {
    let (peers, stores) = (chaos.cluster.peers(), stores(chaos)?);
    Ok(ClusterSnapshot {
        far: (0..peers.len()).filter(|node| chaos.config.is_far(*node)).collect(),
        peers,
        stores,
        catalogues: query_all(chaos, &["ls"])?.into_iter().map(parse_catalogue).collect(),
    })
}

/// Extracts the fields of `ls` output that must be equal on all nodes.
fn parse_catalogue(lines: Vec<Value>) -> CatalogueListing {
    let reported = ["name", "kind", "size", "publisher", "version", "updated"];
    lines
        .iter()
        .map(|line| {
            let rest: Vec<String> = reported.iter().map(|name| line[*name].to_string()).collect();
            (line["cid"].as_str().unwrap_or_default().to_owned(), rest.join(" "))
        })
        .collect()
}

/// Reads all kept content from every node.
fn read_everywhere(chaos: &ChaosRun) {
    let kept = chaos.model().all(ContentStatus::Kept);
    chaos.log.event(format!("{} roots are read from {} machines", kept.len(), chaos.cluster.count()));
    thread::scope(|scope| {
        for node in 0..chaos.cluster.count() {
            let kept = &kept;
            scope.spawn(move || {
                for content in kept {
                    match workload::read(chaos, *content, node, (*content << 8) + node as u64) {
                        ReadOutcome::Intact => chaos.log.count("reads_at_the_end"),
                        ReadOutcome::Failed(why) => chaos.log.violation("lost", format!("{content} at {node}: {why}")),
                        ReadOutcome::Corrupt(what) => chaos.log.violation("lost", what),
                    }
                }
            });
        }
    });
}

/// Verifies every chunk on every node, because only intact copies count.
fn verify_all_disks(chaos: &ChaosRun) {
    thread::scope(|scope| {
        for node in 0..chaos.cluster.count() {
            scope.spawn(move || match chaos.cluster.run(node, ["verify"]) {
                Some(output) if output.code == 0 => {
                    let (reported, number) = (output.json(), |value: &Value| value.as_u64().unwrap_or_default());
                    chaos.log.add("chunks_at_the_end", number(&reported["chunks"]));
                    if number(&reported["damaged"]) > 0 {
                        chaos.log.violation("damaged", format!("{node} has chunks that are damaged: {reported}"));
                    }
                }
                Some(output) => chaos.log.violation("damaged", format!("verify at {node}: exit {}", output.code)),
                None => chaos.log.violation("broken", format!("{node} does not answer")),
            });
        }
    });
}

/// Overwrites the start of one file in every node's segments.
fn sabotage(chaos: &ChaosRun) {
    let kept = chaos.model().all(ContentStatus::Kept);
    let added = (1..=SABOTAGE_ATTEMPTS).inspect(|content| workload::add(chaos, *content, 0, None));
    let chosen = kept.into_iter().chain(added).find_map(|content| Some((content, unique_prefix(chaos, content)?)));
    let Some((content, bytes)) = chosen else {
        return chaos.log.violation("broken", "nothing could be sabotaged");
    };
    let mut times = 0;
    for node in 0..chaos.cluster.count() {
        chaos.cluster.kill(node);
        times += chaos.cluster.destroy(node, &bytes).unwrap_or_default();
    }
    chaos.log.event(format!("sabotage: the beginning of a file of {content} is destroyed in {times} places"));
    chaos.log.add("sabotaged", times);
    if times < COPIES as u64 {
        chaos.log.violation("broken", format!("{content} was kept in {times} places only"));
    }
    for node in 0..chaos.cluster.count() {
        if let Err(reason) = chaos.cluster.restart(node) {
            chaos.log.violation("broken", format!("{node} did not come back: {reason}"));
        }
    }
}

/// Returns the first bytes of a file of `content` that is long enough for them to be unique.
fn unique_prefix(chaos: &ChaosRun, content: u64) -> Option<Vec<u8>> {
    const LENGTH: usize = 256;
    let cid = chaos.model().content(content)?.cid.clone()?;
    let target = chaos.scratch.join("sabotaged");
    chaos.cluster.run(0, ["get", &cid, "-o", &target.to_string_lossy()]).filter(|output| output.code == 0)?;
    let inside = tree::snapshot(&target).into_keys().map(|path| target.join(path));
    let mut beginnings =
        inside.chain([target.clone()]).filter_map(|path| fs::read(path).ok()?.get(..LENGTH).map(Vec::from));
    let found = beginnings.next();
    let _ = if target.is_dir() { fs::remove_dir_all(&target) } else { fs::remove_file(&target) };
    found
}
