//! Tests `p2p-node mount` with real daemons and the kernel's FUSE (docs/reference/mount.md). Each home directory has
//! its mount at `Store`.
//!
//! Only child processes open mounted files. A descriptor of the test process would be inherited and closed by every
//! program that another test starts, and each close would save the file.

mod command;
mod databases;
mod faults;
mod names;
mod programs;
mod python;
mod reading;
mod sharing;
mod writing;

use std::fs::File;

use libtest_mimic::Trial;
use p2p_tests::{
    mount::Mount,
    process::{Cluster, TIMEOUT, UserHome, wait::check, wait_until},
};

use crate::{NODE, trial_with};

const MIB: u64 = 1 << 20;
const BASIC: &[&str] = &["fusermount3", "python3"];
const PROGRAMS: &[&str] = &["fusermount3", "python3", "git", "rsync", "vim.tiny"];

pub fn trials() -> Vec<Trial> {
    vec![
        trial("absent_machines_give_eio_and_cached_files_stay_readable", BASIC, reading::absent_holder),
        trial("open_files_outlast_the_daemon_and_saved_ones_the_mount", BASIC, faults::kills),
        trial("an_orderly_stop_saves_open_files", BASIC, faults::orderly_stops),
        trial("other_machines_changes_appear_and_are_never_overwritten", BASIC, sharing::two_machines),
        trial("only_what_is_touched_is_fetched_and_sent", BASIC, reading::traffic),
        trial("a_power_cut_or_a_full_disk_loses_nothing_that_was_saved", BASIC, faults::disk),
        trial("git_sqlite_vim_and_rsync_work", PROGRAMS, programs::everyday),
        trial("a_database_with_one_writer_loses_no_row_and_gets_no_copy", BASIC, databases::one_writer),
        trial("random_large_and_sparse_writes_read_back", BASIC, writing::contents),
        trial("calls_behave_as_on_a_local_disk_within_the_limits", BASIC, writing::calls),
        trial("names_and_their_versions_are_folders", BASIC, names::names_and_versions),
        trial("added_and_copied_files_reach_the_other_machine", &["fusermount3"], exchange),
        trial("the_command_mounts_refuses_and_ends", BASIC, command::life_cycle),
        trial("an_ordinary_user_mounts_and_no_other_enters", &["fusermount3", "setpriv"], command::ordinary_user),
    ]
}

fn trial(name: &str, programs: &'static [&'static str], body: fn() -> Result<(), String>) -> Trial {
    trial_with(&format!("mount::{name}"), programs, move || {
        File::options().read(true).write(true).open("/dev/fuse").map_err(|error| format!("/dev/fuse: {error}"))?;
        body()
    })
}

fn exchange() -> Result<(), String> {
    let mut cluster = Cluster::start_with(NODE, 2, |_, options| options.arguments(["--replicas", "2"]));
    let laptop = UserHome::new(cluster.nodes.remove(0), "mkdir -p docs/taxes; printf paid >docs/taxes/2025");
    let nas = UserHome::new(cluster.nodes.remove(0), "mkdir Store letters; printf draft >letters/one");
    laptop.text("add --name docs docs");
    let _mount = Mount::start(&nas.node, &nas.path("Store"), &[]);
    assert_eq!(nas.shell("ls Store/docs; cat Store/docs/taxes/2025"), "taxes\npaid");
    nas.shell("cp -r letters Store; printf ' 2' >>Store/letters/one");
    laptop.node.wait_for_file("letters/one", Some("draft 2"));
    Ok(())
}

/// Starts the only machine of a network.
fn lone_home(setup: &str) -> UserHome {
    UserHome::new(NODE.daemon().arguments(["--replicas", "1"]).start(), setup)
}

#[track_caller]
fn mount_store(home: &UserHome, args: &[&str]) -> Mount {
    Mount::start(&home.node, &home.path("Store"), args)
}

#[track_caller]
fn wait_for_message(mount: &Mount, part: &str) {
    wait_until(&format!("mount prints {part:?}"), TIMEOUT, || check(mount.log().contains(part), mount.log()));
}
