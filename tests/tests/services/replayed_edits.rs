//! Tests that an entry keeps its mode and attributes when an offline machine's edit is applied to a newer version.

use std::fs;

use p2p_node::api::commands::edit::MvRequest;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use serde_json::json;

use crate::{
    advice::try_run,
    household::{DESK, Household, NAS, until},
};

/// A script in the folder `docs`, then a command.
type Step = (&'static str, &'static str);

struct Scenario {
    offline: Step,
    online: Step,
    /// Paths with the modes that they must have in the end.
    modes: &'static [(&'static str, &'static str)],
}

const UNRELATED: Step = ("put note n", "add ~/docs/note --into docs");

const SCENARIOS: [Scenario; 10] = [
    Scenario {
        offline: ("put new/%key k; chmod 600 new/%key; chmod 700 new", "add ~/docs/new --into docs"),
        online: UNRELATED,
        modes: &[("new", "700"), ("new/%key", "600")],
    },
    Scenario {
        offline: ("put open/deep/key k; chmod 600 open/deep/key", "add ~/docs/open/deep/key --into docs/open/deep"),
        online: UNRELATED,
        modes: &[("open/deep", "755"), ("open/deep/key", "600")],
    },
    Scenario {
        offline: ("true", "mv docs/vault docs/open/vault"),
        online: UNRELATED,
        modes: &[("open/vault", "700"), ("open/vault/secret", "600")],
    },
    Scenario {
        offline: ("true", "mv docs/vault/secret docs/secret"),
        online: UNRELATED,
        modes: &[("vault", "700"), ("secret", "600")],
    },
    // Only modes change.
    Scenario {
        offline: ("chmod 700 open/deep; chmod 600 open/deep/%plain", "add ~/docs/open --into docs"),
        online: UNRELATED,
        modes: &[("open/deep", "700"), ("open/deep/%plain", "600")],
    },
    // The edit brings back a file and its directory.
    Scenario {
        offline: ("put vault/secret new", "add ~/docs/vault/secret --into docs/vault"),
        online: ("true", "rm docs/vault"),
        modes: &[("vault", "700"), ("vault/secret", "600")],
    },
    // The edit has not changed the mode, so the other machine's stays.
    Scenario {
        offline: ("put script new", "add ~/docs/script --into docs"),
        online: ("chmod 700 script", "add ~/docs/script --into docs"),
        modes: &[("script", "700")],
    },
    Scenario {
        offline: ("put vault/new n", "add ~/docs/vault/new --into docs/vault"),
        online: ("chmod 755 vault", "add ~/docs --name docs"),
        modes: &[("vault", "755"), ("vault/new", "644")],
    },
    Scenario {
        offline: ("chmod 700 script", "add ~/docs/script --into docs"),
        online: ("put script new", "add ~/docs/script --into docs"),
        modes: &[("script", "700")],
    },
    Scenario {
        offline: ("put both/a a; chmod 600 both/a; chmod 700 both", "add ~/docs/both --into docs"),
        online: ("put both/b b; chmod 600 both/b", "add ~/docs/both --into docs"),
        modes: &[("both", "700"), ("both/a", "600"), ("both/b", "600")],
    },
];

/// Lets the NAS make enough versions to outrank the desk's, and then reconnects the desk.
async fn outrank_and_reconnect(home: &mut Household) {
    for number in ["1", "2", "3"] {
        home.put(NAS, "docs/count", number).await;
    }
    home.machines.move_to(DESK, 0);
    home.wait_for_file("docs/count", "3").await;
    home.wait_for_file("docs/last", "offline").await;
    home.check_out(DESK, "docs").await;
}

async fn replay(offline: Step, online: Step, preserve: bool) -> Household {
    let mut home = Household::found(2).await;
    home.sh(NAS, "put vault/secret s; put open/deep/%plain p; put script x; chmod 755 script open/deep");
    home.sh(NAS, "chmod 600 vault/secret; chmod 700 vault");
    home.add(NAS, "docs", json!({ "name": "docs", "preserve": preserve })).await;
    home.wait_for_file("docs/script", "x\n").await;
    home.check_out(DESK, "docs").await;
    home.settled().await;
    home.machines.move_to(DESK, 1);
    for (machine, (script, command)) in [(DESK, offline), (NAS, online)] {
        home.sh(machine, script);
        let option = if preserve && command.starts_with("add") { " --preserve" } else { "" };
        if let Err(failure) = try_run(&mut home, machine, &format!("{command}{option}")).await {
            assert!(failure.message.contains("under_replicated"), "{failure:?}");
        }
    }
    home.put(DESK, "docs/last", "offline").await;
    outrank_and_reconnect(&mut home).await;
    home
}

#[tokio::test(start_paused = true)]
async fn two_different_modes_are_a_conflict() {
    let add = "add ~/docs/script --into docs";
    let home = replay(("chmod 750 script", add), ("chmod 700 script", add), false).await;
    assert_eq!(home.sh(DESK, "stat -c %a script"), "700");
    let heads =
        || home.on(NAS).node.services().catalogue.writable("docs").active().flat_map(|line| line.heads()).count();
    until("the desk's version stays a head", async || heads() == 2).await;
}

#[tokio::test(start_paused = true)]
async fn a_replayed_edit_keeps_modes() {
    for Scenario { offline, online, modes } in SCENARIOS {
        // With `--preserve`, a file's mode is part of its content, so these two edits conflict.
        let edits_one_file = offline.1 == online.1 && offline.1.contains("script");
        for preserve in [false, true].into_iter().filter(|preserve| !(*preserve && edits_one_file)) {
            let home = replay(offline, online, preserve).await;
            for (path, mode) in modes {
                let found = home.sh(DESK, &format!("stat -c %a {path}"));
                assert_eq!(found, *mode, "{path} after {offline:?}, preserve: {preserve}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_edit_keeps_modes_in_a_folder_that_has_become_two_way() {
    let offline = ("put new/key k; chmod 600 new/key; chmod 700 new", "add ~/docs/new --into docs");
    let home = replay(offline, ("true", "sync ~/docs --two-way"), false).await;
    assert_eq!(home.sh(DESK, "stat -c %a new new/key"), "700\n600");
}

#[tokio::test(start_paused = true)]
async fn a_replayed_move_keeps_extended_attributes() {
    let mut home = Household::found(2).await;
    setxattr(home.write(NAS, "docs/will", "text"), "user.tag", b"signed", XattrFlags::empty()).unwrap();
    home.add(NAS, "docs", json!({ "name": "docs", "preserve": true })).await;
    home.wait_for_file("docs/will", "text").await;
    home.settled().await;
    home.machines.move_to(DESK, 1);
    home.on(DESK).command::<MvRequest>(json!({ "sources": ["docs/will"], "destination": "docs/moved" })).await.unwrap();
    home.put(DESK, "docs/last", "offline").await;
    outrank_and_reconnect(&mut home).await;

    let (path, mut value) = (home.machines.home(DESK, "docs/moved"), [0; 16]);
    assert_eq!(fs::read_to_string(&path).unwrap(), "text");
    let length = getxattr(path, "user.tag", &mut value).expect("it has the tag");
    assert_eq!(&value[..length], b"signed");
}
