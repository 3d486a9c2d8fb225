//! Client workload of a chaos run: writers, readers and a remover, each running one operation at a time.

use std::{fs, path::Path, time::Duration};

use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};

use super::{
    COPIES, ChaosRun, checks,
    model::{ContentStatus, OpOutcome},
};
use crate::process::{CommandOutput, tree, wait::sleep_random};

/// Number of contents that the remover aims to stay under. Bounds disk usage.
const MAX_KEPT: usize = 36;
/// Maximum size of a generated file.
const MAX_FILE_BYTES: f64 = 6e6;
/// Longest pause between an actor's operations.
const PAUSE: Duration = Duration::from_millis(800);

/// A simulated client: its name in messages, the number from which its random seed is derived, and its main function.
type Actor = (&'static str, u64, fn(&ChaosRun, StdRng));

/// Returns all actors.
pub fn actors() -> Vec<Actor> {
    vec![
        ("writer 1", 11, |chaos, rng| writer(chaos, rng, 1)),
        ("writer 2", 12, |chaos, rng| writer(chaos, rng, 2)),
        ("reader 1", 21, reader),
        ("reader 2", 22, reader),
        ("remover", 31, remover),
    ]
}

/// Hashes the names, links and contents under `path`.
pub fn digest(path: &Path) -> [u8; 32] {
    *blake3::hash(format!("{:?}", tree::snapshot(path)).as_bytes()).as_bytes()
}

fn writer(chaos: &ChaosRun, mut rng: StdRng, number: u64) {
    let mut made = 0;
    while !chaos.log.is_over() {
        sleep_random(&mut rng, PAUSE);
        if chaos.model().all(ContentStatus::Kept).len() > MAX_KEPT * 3 / 2 {
            continue;
        }
        // Some adds repeat earlier content, from another node or after its removal.
        let again = made > 0 && rng.random_range(0..6) == 0;
        let content = number * 1_000_000 + if again { rng.random_range(0..made) } else { made };
        if !again {
            made += 1;
        }
        let node = rng.random_range(0..chaos.cluster.count());
        let name = (rng.random_range(0..5) == 0).then(|| format!("name-{number}"));
        add(chaos, content, node, name);
    }
}

/// Adds a content on `node`. Its number and the seed determine its bytes.
pub fn add(chaos: &ChaosRun, content: u64, node: usize, name: Option<String>) {
    // An add does not replace what its machine wrote on an earlier disk, so each disk uses its own names.
    let wipes = chaos.model().wipes_of(node);
    let name = name.map(|name| format!("{name}-{wipes}"));
    let seed = chaos.config.seed.wrapping_mul(1 << 32).wrapping_add(content);
    let mut rng = chaos.rng(content << 8);
    let source = chaos.scratch.join(format!("source-{content}"));
    let write = |path: &std::path::Path, seed, length: u64| {
        // Sabotage searches the disks for a file's raw bytes, so it needs incompressible content.
        if content.is_multiple_of(3) || chaos.config.sabotage {
            return tree::write_random(path, seed, length);
        }
        // The random suffix makes even a short last chunk unique.
        let bytes = [tree::seeded_text(seed, length as usize), tree::seeded_bytes(seed, 16)];
        fs::write(path, bytes.concat()).expect("there is room for a file");
    };
    if rng.random_range(0..4) == 0 {
        fs::create_dir_all(source.join("inside")).expect("there is room for a tree");
        for file in 0..rng.random_range(2..12_u64) {
            let folder = if file % 3 == 0 { source.join("inside") } else { source.clone() };
            write(&folder.join(format!("{file}")), seed ^ (file << 48), rng.random_range(0..120_000));
        }
    } else {
        let length = 1000.0 * (MAX_FILE_BYTES / 1000.0).powf(rng.random_range(0.0..1.0));
        write(&source, seed, length as u64);
    }
    let mut args = vec!["add".to_owned(), source.to_string_lossy().into_owned()];
    if rng.random_range(0..2) == 0 {
        args.extend(["--chunker".to_owned(), "size-65536".to_owned()]);
    }
    if let Some(name) = &name {
        args.extend(["--name".to_owned(), name.clone(), "--keep".to_owned(), "1".to_owned()]);
    }
    if let Some((command, peer)) = chaos.cluster.command(node, &args) {
        let claim = chaos.model().begin_add(content, digest(&source), (peer, name.clone()));
        if let Some(claim) = claim {
            let output = CommandOutput::run(command);
            let line = output.json_lines().into_iter().find(|line| line["cid"].is_string());
            let root = line.as_ref().and_then(|line| line["cid"].as_str().map(str::to_owned));
            let copies = line.as_ref().and_then(|line| line["replicas"]["min"].as_u64()).unwrap_or_default();
            let has_new_disk = name.is_some() && chaos.model().wipes_of(node) != wipes;
            let outcome = match (output.code, &root) {
                _ if has_new_disk => OpOutcome::Unknown,
                (0, Some(_)) if copies >= COPIES as u64 => OpOutcome::Done,
                // An isolated node succeeds as a network of one, and reports fewer copies.
                (0 | 5, Some(_)) => OpOutcome::UnderReplicated,
                // The add was refused for lack of space before anything was published.
                (6, None) => OpOutcome::Refused,
                _ => OpOutcome::Unknown,
            };
            let shown = root.clone().unwrap_or_else(|| last_line(&output));
            let named = name.map_or(String::new(), |name| format!(" as {name}"));
            chaos.log.event(format!("add of {content} at {node}{named}: {outcome:?}, {shown}"));
            chaos.log.count(if outcome == OpOutcome::Done { "adds" } else { "adds_failed" });
            if let Some(cid) = &root {
                checks::record_chunks(chaos, content, cid, node);
            }
            chaos.model().end_add(&claim, outcome, root);
        }
    }
    let removed = if source.is_dir() { fs::remove_dir_all(&source) } else { fs::remove_file(&source) };
    removed.expect("what was written can be removed");
}

fn reader(chaos: &ChaosRun, mut rng: StdRng) {
    while !chaos.log.is_over() {
        sleep_random(&mut rng, PAUSE);
        let kept = chaos.model().all(ContentStatus::Kept);
        let Some(content) = kept.choose(&mut rng).copied() else { continue };
        let node = rng.random_range(0..chaos.cluster.count());
        match read(chaos, content, node, rng.random()) {
            ReadOutcome::Intact => chaos.log.count("reads"),
            ReadOutcome::Failed(why) => {
                chaos.log.event(format!("get of {content} at {node}: {why}"));
                chaos.log.count("reads_failed");
            }
            ReadOutcome::Corrupt(what) => chaos.log.violation("lost", what),
        }
    }
}

/// Result of reading a content.
pub enum ReadOutcome {
    /// The download matches the original.
    Intact,
    /// The read failed, for this reason.
    Failed(String),
    /// The download differs from the original.
    Corrupt(String),
}

/// Reads a content on `node`. `number` names the download and must be unique among concurrent reads.
pub fn read(chaos: &ChaosRun, content: u64, node: usize, number: u64) -> ReadOutcome {
    let known = chaos.model().content(content).map(|content| (content.cid.clone(), content.digest));
    let Some((Some(cid), expected)) = known else { return ReadOutcome::Failed("its root is not known".into()) };
    let target = chaos.scratch.join(format!("copy-{number:x}"));
    let target_text = target.to_string_lossy().into_owned();
    let Some(output) = chaos.cluster.run(node, ["get", &cid, "-o", &target_text]) else {
        return ReadOutcome::Failed("the node is unavailable".into());
    };
    if output.code != 0 {
        // A later `get` would resume from the partial download.
        remove_partials(&target);
        return ReadOutcome::Failed(format!("exit {}: {}", output.code, last_line(&output)));
    }
    let same = digest(&target) == expected;
    let _ = if target.is_dir() { fs::remove_dir_all(&target) } else { fs::remove_file(&target) };
    if same {
        ReadOutcome::Intact
    } else {
        ReadOutcome::Corrupt(format!("{cid} read at {node} is not what was written"))
    }
}

/// Deletes the partial files that a failed `get` left next to `target`. Ignores errors.
fn remove_partials(target: &Path) {
    let name = target.file_name().unwrap_or_default().to_string_lossy().into_owned();
    for entry in target.parent().into_iter().filter_map(|parent| fs::read_dir(parent).ok()).flatten().flatten() {
        if entry.file_name().to_string_lossy().contains(&name) {
            let path = entry.path();
            let _ = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        }
    }
}

fn remover(chaos: &ChaosRun, mut rng: StdRng) {
    while !chaos.log.is_over() {
        sleep_random(&mut rng, PAUSE * 2);
        let many = chaos.model().all(ContentStatus::Kept).len() > MAX_KEPT;
        if !many && rng.random_range(0..4) != 0 {
            continue;
        }
        let node = rng.random_range(0..chaos.cluster.count());
        let Some((_, peer)) = chaos.cluster.command(node, ["status"]) else { continue };
        let own = chaos.model().published_by(&peer);
        let Some(content) = own.choose(&mut rng).copied() else { continue };
        remove(chaos, content, node);
    }
}

fn remove(chaos: &ChaosRun, content: u64, node: usize) {
    let cid = chaos.model().content(content).and_then(|content| content.cid.clone());
    let Some(cid) = cid else { return };
    checks::record_missing_chunks(chaos, [&content]);
    // Content whose chunks are unknown is not removed, because their deletion could not be checked afterwards.
    if chaos.model().content(content).is_none_or(|content| content.chunks.is_none()) {
        return;
    }
    let Some((command, peer)) = chaos.cluster.command(node, ["rm", &cid]) else { return };
    let Some(claim) = chaos.model().begin_removal(content, &peer) else { return };
    // On a wiped node that does not have its own catalogue entry yet, `rm` would remove another node's entry.
    let listed = chaos.cluster.command(node, ["ls"]).map(|(command, _)| CommandOutput::run(command).text());
    if !listed.is_some_and(|lines| lines.lines().any(|line| line.contains(&cid) && line.contains(&peer))) {
        return chaos.model().end_removal(&claim, OpOutcome::Refused);
    }
    let output = CommandOutput::run(command);
    let outcome = match output.code {
        0 => OpOutcome::Done,
        5 => OpOutcome::UnderReplicated,
        // A wiped node may not know the entry yet.
        4 => OpOutcome::Refused,
        _ => OpOutcome::Unknown,
    };
    let detail = if outcome == OpOutcome::Done { String::new() } else { format!(", {}", last_line(&output)) };
    chaos.log.event(format!("removal of {content} at {node}: {outcome:?}{detail}"));
    chaos.log.count(if outcome == OpOutcome::Done { "removals" } else { "removals_failed" });
    chaos.model().end_removal(&claim, outcome);
}

fn last_line(output: &CommandOutput) -> String {
    let line = output.stderr.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default();
    format!("exit {}, {}", output.code, line.chars().take(300).collect::<String>())
}

/// Reads all kept content on `node`, as a scrub would. Returns whether each was intact or is being changed.
pub fn read_all(chaos: &ChaosRun, node: usize) -> bool {
    let kept = chaos.model().all(ContentStatus::Kept);
    kept.into_iter().all(|content| match read(chaos, content, node, (content << 8) + 0xff) {
        ReadOutcome::Intact => true,
        ReadOutcome::Failed(why) => {
            chaos.log.event(format!("get of {content} at {node}, which is damaged: {why}"));
            // The content may have been removed meanwhile.
            !chaos.model().is_settled(content)
        }
        ReadOutcome::Corrupt(what) => {
            chaos.log.violation("lost", what);
            false
        }
    })
}
