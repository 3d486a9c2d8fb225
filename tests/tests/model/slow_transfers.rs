//! Model test steps that check that a two-way folder keeps syncing despite a slow link, a large file (a "film"), a
//! constantly changing file, or a file that does not fit.

use std::{fs, io::Write as _, time::Duration};

use p2p_node::{folder::sync::flush_watches, net::simulated::LinkProfile};
use p2p_tests::process::tree::write_random;
use tokio::time::sleep;

use super::{
    World, events,
    invariants::{Verdict, Violation, require},
    steps::{Pace, Step},
    two_way::{self, NAME, user},
};
use crate::machines::{CAPACITY_BYTES, LABELS, Machine, NEAR};

const ONE_FILE_STOPS_NO_OTHER: &str = "two-way, one file stops no other";
const BUSY_FILES_ARE_SAVED: &str = "two-way, a file that is never quiet is saved";

/// A link over which a film takes ten seconds, because the film's text compresses to a tenth of its size.
const SLOW: LinkProfile = LinkProfile { bytes_per_second: 40_000, ..NEAR };
/// The size of a film, which is just enough for sync to treat it as a large file.
const FILM_BYTES: usize = 4_300_000;
/// The time in which a healthy folder saves a constantly changing file several times.
const PATIENCE: Duration = Duration::from_secs(240);

/// Makes all links slow until `heal`.
pub async fn slow_line(world: &mut World, _: &Step) -> Verdict {
    world.machines.set_link(SLOW);
    Ok(())
}

fn film_text(world: &mut World) -> String {
    let content = world.record.new_content();
    let mut text = content.clone();
    for scene in 0.. {
        if text.len() >= FILM_BYTES {
            break;
        }
        // The hashes are incompressible, and ensure that no two films share a chunk.
        let hash = blake3::hash(format!("{content} {scene}").as_bytes()).to_hex();
        text += &format!("\n{hash}{}", " ".repeat(256));
    }
    text
}

/// Writes a film into the folder under a unique file name, and returns that name.
fn add_film(world: &mut World, machine: Machine) -> Option<String> {
    let text = film_text(world);
    let name = format!("film-{}", world.record.next_number());
    let outside = world.machines.home(machine, &name);
    fs::create_dir_all(outside.parent()?).and_then(|()| fs::write(&outside, &text)).expect("a writable directory");
    fs::rename(outside, world.machines.home(machine, NAME).join(&name)).ok()?;
    world.two_way.note_saved(text);
    Some(name)
}

async fn pass(seconds: u64) {
    flush_watches();
    sleep(Duration::from_secs(seconds)).await;
}

/// Saves a film and a small file together. Unless this step's pace is `Settled`, the next steps run during the
/// transfer.
pub async fn film(world: &mut World, step: &Step) -> Verdict {
    add_film(world, user(step));
    two_way::save(world, step).await
}

/// Edits, deletes and moves files on two machines while a film is being transferred over a slow link.
pub async fn overtake(world: &mut World, step: &Step) -> Verdict {
    slow_line(world, step).await?;
    let here = Step { pace: Pace::Hurried, ..*step };
    let there = Step { machine: user(step) % (LABELS.len() - 1) + 1, ..here };
    add_film(world, user(step));
    for round in 0..3 {
        pass(3).await;
        two_way::save(world, &here).await?;
        match round {
            0 => two_way::edit(world, &there).await?,
            1 => two_way::move_directory(world, &here).await?,
            _ => two_way::delete(world, &there).await?,
        }
    }
    two_way::join(world, step).await
}

/// Ends all faults, and returns whether the user's folder then has no unsent changes.
async fn is_healthy(world: &mut World, step: &Step) -> bool {
    events::reunite(world).await;
    two_way::has_sent_all(world, user(step)).await
}

/// Keeps appending to a film on a slow link until some version contains the film.
pub async fn never_quiet(world: &mut World, step: &Step) -> Verdict {
    if !is_healthy(world, step).await {
        return Ok(());
    }
    slow_line(world, step).await?;
    let name = format!("recording-{}", world.record.next_number());
    let mut text = film_text(world);
    // A file that is not opened for appending would count as a copy in progress.
    let path = world.machines.home(user(step), NAME).join(&name);
    let mut file = fs::File::options().create(true).append(true).open(path).expect("a writable directory");
    file.write_all(text.as_bytes()).expect("a writable file");
    let client = world.machines.client(user(step));
    let mut is_saved = false;
    for _ in 0..PATIENCE.as_secs() {
        text += "more";
        file.write_all(b"more").expect("a writable file");
        pass(1).await;
        is_saved = client.node.fs().resolve(&format!("{NAME}/{name}"), false).await.is_ok();
        if is_saved {
            break;
        }
    }
    drop(file);
    world.two_way.note_saved(text);
    require!(BUSY_FILES_ARE_SAVED, is_saved, "no version has {name}");
    two_way::join(world, step).await
}

async fn set_capacities(world: &mut World, capacity_of: impl Fn(u64) -> u64) {
    for machine in 0..LABELS.len() {
        let used = world.machines.store(machine).usage().disk_bytes;
        let capacity = &mut world.machines.settings(machine).capacity_bytes;
        if *capacity != Some(0) {
            *capacity = Some(capacity_of(used));
            world.machines.kill(machine).await;
        }
    }
    events::reunite(world).await;
}

/// Reduces the machines' total free space below the size of a new file, and saves a small file together with that file.
pub async fn does_not_fit(world: &mut World, step: &Step) -> Verdict {
    const SPACE_BYTES: u64 = 4 << 20;
    if !is_healthy(world, step).await {
        return Ok(());
    }
    set_capacities(world, |used| used + SPACE_BYTES).await;
    let folder = world.machines.home(user(step), NAME);
    let outside = world.machines.home(user(step), "oversized");
    write_random(&outside, world.record.next_number() as u64, (LABELS.len() as u64 + 1) * SPACE_BYTES);
    fs::rename(&outside, folder.join("oversized")).expect("a writable directory");
    let note = world.record.new_content();
    fs::write(folder.join(&note), &note).expect("a writable directory");
    world.two_way.note_saved(note.clone());

    let line = two_way::sync(world, user(step)).await;
    let is_named = line.as_ref().is_ok_and(|line| line.skipped.iter().any(|file| file.path.ends_with("oversized")));
    let stored = world.machines.client(user(step)).cat(&format!("{NAME}/{note}")).await;
    require!(ONE_FILE_STOPS_NO_OTHER, is_named && stored.is_ok(), "{line:?}, and the small file is {stored:?}");

    fs::remove_file(folder.join("oversized")).expect("it was never sent, so nobody has replaced it");
    set_capacities(world, |_| CAPACITY_BYTES).await;
    two_way::join(world, step).await
}
