//! Simulates editors that save into a two-way folder on three of the machines, using the same system calls as real
//! programs.
//!
//! Every save writes a unique line. An editor reads the content that it replaces through the same descriptor or rename,
//! so the test knows exactly which lines were deliberately overwritten or deleted. All other lines must be in every
//! folder at the end.

use std::{
    collections::BTreeSet,
    fs::{self, File, OpenOptions},
    io::{self, Seek as _, Write as _},
    path::{Path, PathBuf},
    thread,
    time::{Duration, Instant},
};

use rand::{RngExt as _, rngs::StdRng, seq::IteratorRandom as _};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use super::ChaosRun;
use crate::process::{two_way::files_in, utf8, wait::sleep_random, wait_until};

const MACHINES: usize = 3;
const NAME: &str = "edited";
const PAUSE: Duration = Duration::from_millis(2500);
/// How often the simulated user checks the folder's sync state.
const LOOK_INTERVAL: Duration = Duration::from_secs(10);
/// The number of saves after which the folder's history is dropped. This frees old chunks during the run, and bounds
/// the duration of a repair.
const SAVES_PER_FORGET: u32 = 60;
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(300);

/// The lines that editors have written, and those that they have replaced or deleted.
#[derive(Default, Debug)]
pub struct SavedLines {
    saved: BTreeSet<String>,
    ended: BTreeSet<String>,
}

fn folder(chaos: &ChaosRun, node: usize) -> PathBuf {
    chaos.scratch.join(format!("{NAME}-{node}"))
}

/// Acts as the user of `node`: sets up the folder again if the machine was wiped, and confirms any change that waits
/// for approval. Returns the folder's state.
fn attend(chaos: &ChaosRun, node: usize) -> Option<serde_json::Value> {
    let line = chaos.cluster.run(node, ["sync"]).filter(|output| output.code == 0)?.json_lines().pop();
    let option = match &line {
        None => "--yes",
        Some(line) if line["state"] == "deletions_wait" || line["state"] == "waiting" && chaos.log.is_over() => {
            "--confirm"
        }
        Some(_) => return line,
    };
    chaos.cluster.run(node, ["sync", "--two-way", utf8(&folder(chaos, node)), "--name", NAME, option]);
    line
}

/// Runs the editors until the faults end.
pub fn run(chaos: &ChaosRun) -> SavedLines {
    let editor = |node: usize| {
        let mut rng = chaos.rng(40 + node as u64);
        let mut lines = SavedLines::default();
        let mut look_at = Instant::now();
        for number in (0..).take_while(|_| !chaos.log.is_over()) {
            if look_at <= Instant::now() {
                attend(chaos, node);
                look_at = Instant::now() + LOOK_INTERVAL;
            }
            if rng.random_ratio(1, SAVES_PER_FORGET) {
                chaos.cluster.run(node, ["forget", NAME, "--before", "now"]);
            }
            sleep_random(&mut rng, PAUSE);
            let _the_file_has_gone = lines.act(&folder(chaos, node), &format!("{node}-{number}"), &mut rng);
        }
        lines
    };
    thread::scope(|scope| {
        let mut all = SavedLines::default();
        for thread in Vec::from_iter((0..MACHINES).map(|node| scope.spawn(move || editor(node)))) {
            let lines = thread.join().unwrap_or_else(|cause| std::panic::resume_unwind(cause));
            all.saved.extend(lines.saved);
            all.ended.extend(lines.ended);
        }
        all
    })
}

impl SavedLines {
    fn act(&mut self, folder: &Path, line: &str, rng: &mut StdRng) -> io::Result<()> {
        let directory = folder.join(format!("d{}", rng.random_range(0..3)));
        let existing = files_in(folder).into_keys().filter(|path| !path.ends_with('/')).choose(rng);
        let new = directory.join(format!("f{}.txt", rng.random_range(0..4)));
        let path = existing.filter(|_| rng.random_bool(0.5)).map_or(new, |path| folder.join(path));
        let beside = path.with_file_name(format!(".{line}.tmp"));
        path.parent().map(fs::create_dir_all).transpose()?;
        match rng.random_range(0..20) {
            // nano and VS Code write in place.
            0..3 => self.overwrite(&path, line),
            // vim moves the file to a backup first.
            3..6 => {
                fs::rename(&path, &beside)?;
                self.overwrite(&path, line)?;
                self.delete(folder, &beside)
            }
            // gedit and LibreOffice rename a new file over the old file.
            6..9 => {
                self.overwrite(&beside, line)?;
                renameat_with(CWD, &beside, CWD, &path, RenameFlags::EXCHANGE)?;
                self.delete(folder, &beside)
            }
            // A logger keeps the file open and appends to it.
            9..15 => {
                let file = OpenOptions::new().append(true).create(true).open(&path)?;
                sleep_random(rng, PAUSE);
                self.write(&file, line)
            }
            15..17 => self.delete(folder, &path),
            // Renamed files and folders are rarely touched again, so their lines survive until the final check.
            17..19 => fs::rename(&path, folder.join(format!("kept-{line}"))),
            _ => fs::rename(&directory, folder.join(format!("moved-{line}"))),
        }
    }

    fn write(&mut self, mut file: &File, line: &str) -> io::Result<()> {
        file.write_all(format!("{line}\n").as_bytes())?;
        self.saved.insert(line.to_owned());
        Ok(())
    }

    fn overwrite(&mut self, path: &Path, line: &str) -> io::Result<()> {
        let mut file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        self.ended.extend(io::read_to_string(&file)?.lines().map(str::to_owned));
        file.set_len(0)?;
        file.rewind()?;
        self.write(&file, line)
    }

    fn delete(&mut self, folder: &Path, path: &Path) -> io::Result<()> {
        let trash = folder.with_extension("trash");
        fs::rename(path, &trash)?;
        self.ended.extend(fs::read_to_string(trash)?.lines().map(str::to_owned));
        Ok(())
    }

    /// Waits until the folders are equal, and checks that they contain every line that no editor overwrote or deleted.
    pub fn check(&self, chaos: &ChaosRun) {
        chaos.log.add("saves", self.saved.len() as u64);
        chaos.log.add("saves_owed", self.saved.difference(&self.ended).count() as u64);
        let began = Instant::now();
        let fault = wait_until("the folders are equal", 2 * CONVERGENCE_TIMEOUT, || match self.find_fault(chaos) {
            Some((_, text)) if began.elapsed() < CONVERGENCE_TIMEOUT => Err(text),
            fault => Ok(fault),
        });
        fault.into_iter().for_each(|(kind, text)| chaos.log.violation(kind, text));
    }

    fn find_fault(&self, chaos: &ChaosRun) -> Option<(&'static str, String)> {
        let states: Vec<_> = (0..MACHINES).map(|node| attend(chaos, node).unwrap_or_default()).collect();
        let trees: Vec<_> = (0..MACHINES).map(|node| files_in(&folder(chaos, node))).collect();
        let is_everywhere = |(path, text): &(&String, &String)| trees.iter().all(|tree| tree.get(*path) == Some(text));
        let odd: Vec<_> = trees.iter().flatten().filter(|file| !is_everywhere(file)).take(10).collect();
        if !odd.is_empty() || states.iter().any(|line| line["state"] != "in_step") {
            return Some(("unequal", format!("the folders differ in {odd:?}: {}", serde_json::Value::from(states))));
        }
        let there: BTreeSet<_> = trees[0].values().flat_map(|text| text.lines()).collect();
        let lost: Vec<_> = self.saved.difference(&self.ended).filter(|line| !there.contains(line.as_str())).collect();
        (!lost.is_empty()).then(|| ("lost", format!("the saves {lost:?} are in no folder")))
    }
}
