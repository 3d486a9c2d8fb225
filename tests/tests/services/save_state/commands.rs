//! Tests that no command of the command line is missing from the table of commands that report changes as saved.

use clap::CommandFactory as _;
use p2p_node::cli::args::Cli;

use super::*;

/// What a command's exit code says about the saving of changes.
enum Promise {
    /// The table in the parent module checks it.
    InTable(&'static [Command]),
    /// It edits the store, and exits with 5 unless another machine confirms the change. The lines are examples.
    Edits(&'static [&'static str]),
    /// It only reads, or changes only this machine's settings, caches or connections.
    NoChange,
    /// It revokes access, which takes effect here whether or not other machines can be told.
    Revokes,
    /// It changes a backup or a whole network, and reports on that and not on this network's copies.
    Outside,
}

fn promise_of(command: &str) -> Option<Promise> {
    Some(match command {
        "sync" => Promise::InTable(&[Command::Sync, Command::StopSync]),
        "add" => Promise::InTable(&[Command::Add]),
        "stop" => Promise::InTable(&[Command::Stop]),
        "drain" => Promise::InTable(&[Command::Drain]),
        "what-if" => Promise::InTable(&[Command::WhatIfHere, Command::WhatIfElsewhere]),
        "backup run" => Promise::InTable(&[Command::BackupRun]),
        "share" => Promise::InTable(&[Command::Share]),
        "status" => Promise::InTable(&[Command::Status]),
        "mkdir" => Promise::Edits(&["mkdir new", "mkdir notes/new"]),
        "mv" => Promise::Edits(&["mv notes/text notes/moved", "mv notes moved"]),
        "rm" => Promise::Edits(&["rm notes/text", "rm notes", "rm own --now"]),
        "restore" => Promise::Edits(&["restore notes@1", "restore notes@1/text", "restore removed"]),
        "copies" => Promise::Edits(&["copies notes 3"]),
        "release" => Promise::Edits(&["release backed-up"]),
        // Another machine has written a version of `notes`, but none of `own`.
        "forget" => Promise::Edits(&["forget notes --before now", "forget own --before now"]),
        "erase" => Promise::Edits(&["erase notes/text", "erase own/text"]),
        "import" => Promise::Edits(&["import ~/notes.car --name imported"]),
        "conflicts" => Promise::Edits(&["conflicts docs/a --keep-both"]),
        "network forget" | "network rotate" | "web" => Promise::Revokes,
        "network create" | "network join" | "network new-identity" => Promise::Outside,
        "backup add" | "backup prune" | "backup rm" | "backup restore" => Promise::Outside,
        "friend add" | "friend relay" | "friend rewind" | "friend rm" => Promise::Outside,
        "get" | "cat" | "export" | "ls" | "find" | "stat" | "history" | "diff" | "du" | "watch" | "peers" | "open"
        | "dht" | "connect" | "daemon" | "mount" | "pin" | "unpin" | "gc" | "verify" | "completions"
        | "network show" | "network code" | "backup verify" | "service install" | "service uninstall" => {
            Promise::NoChange
        }
        _ => return None,
    })
}

fn all_commands() -> Vec<String> {
    let mut names = Vec::new();
    for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
        let name = command.get_name();
        let shown = command.get_subcommands().filter(|inner| !inner.is_hide_set());
        names.extend(shown.map(|inner| format!("{name} {}", inner.get_name())));
        if !command.has_subcommands() {
            names.push(name.to_owned());
        }
    }
    names
}

#[test]
fn every_command_has_a_row() {
    let mut tested = Vec::new();
    for name in all_commands() {
        let promise = promise_of(&name).unwrap_or_else(|| panic!("`{name}` needs a row in `promise_of`"));
        if let Promise::InTable(rows) = promise {
            tested.extend(rows.iter().copied());
        }
    }
    assert!(tested.len() == TABLE.len() && TABLE.iter().all(|row| tested.contains(row)), "{tested:?}");
}

/// Starts a household that has something for each example to change.
async fn with_things_to_edit() -> Household {
    let mut home = with_docs(MachineRole::Full).await;
    home.save(NAS, "notes", "first").await;
    home.wait_for_file("notes/text", "first").await;
    home.check_out(DESK, "notes").await;
    home.save(DESK, "notes", "second").await;
    for text in ["first", "second"] {
        home.save(DESK, "own", text).await;
    }
    home.save(DESK, "removed", "text").await;
    home.rm(DESK, "removed").await;
    home.write(NAS, "backed-up/text", "text");
    run(&mut home, NAS, "sync ~/backed-up").await;
    home.write(DESK, "other/a", "other");
    run(&mut home, DESK, "add ~/other --name docs").await;
    run(&mut home, DESK, "export notes -o ~/notes.car").await;
    home.settled().await;
    home
}

#[tokio::test(start_paused = true)]
#[ignore = "CI runs it"]
async fn no_edit_succeeds_without_another_machine() {
    let mut faults = Vec::new();
    for name in all_commands() {
        let Some(Promise::Edits(lines)) = promise_of(&name) else { continue };
        for line in lines {
            let mut home = with_things_to_edit().await;
            home.machines.kill(NAS).await;
            sleep(MOMENT).await;
            let outcome = try_run(&mut home, DESK, line).await;
            if !outcome.as_ref().is_err_and(|why| {
                ["exit code 5", "confirmed the change"].iter().any(|words| why.message.contains(words))
            }) {
                faults.push(format!("{line}: {outcome:?}"));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[tokio::test(start_paused = true)]
async fn a_restored_version_is_saved_only_if_its_files_are() {
    let mut home = with_docs(MachineRole::Full).await;
    home.restart_with(NAS, |settings| settings.capacity_bytes = Some(100_000)).await;
    home.write(DESK, "loose/thesis", &thesis());
    home.write(DESK, "loose/small", "small");
    try_run(&mut home, DESK, "add ~/loose --name loose").await.expect_err("it does not fit");
    let _may_be_short = try_run(&mut home, DESK, "rm loose/thesis").await;
    let failure = try_run(&mut home, DESK, "restore loose@1").await.expect_err("only the desk has it");
    assert!(failure.message.contains("exit code 5"), "{failure:?}");
}

#[tokio::test(start_paused = true)]
async fn a_paused_folder_is_saved_until_it_changes() {
    for options in ["", "--two-way"] {
        for change in ["put a/text 2", "put a/new 1", "rm a/text", "mv a b", "mkdir empty", "chmod 600 other"] {
            let mut home = Household::found(2).await;
            home.sh(DESK, "put a/text 1; put other 1");
            run(&mut home, DESK, &format!("sync ~/docs --exclude *.log {options}")).await;
            run(&mut home, DESK, "sync ~/docs --pause").await;
            home.sh(DESK, "put a/excluded.log 1");
            run(&mut home, DESK, "sync ~/docs").await;
            home.sh(DESK, change);
            run(&mut home, DESK, "sync ~/docs --pause").await;
            for line in ["sync ~/docs", "sync ~/docs --stop"] {
                let failure = try_run(&mut home, DESK, line).await.expect_err(change);
                assert!(failure.message.contains("exit code 5"), "{options} {change}: {failure:?}");
            }
            assert!(home.on(DESK).status().await.folders.is_empty(), "it stops anyway");
        }
    }
}
