//! Tests everyday changes in a two-way folder on two machines: edits, moves, deletions and conflicts.

use p2p_node::{api::commands::conflicts::ConflictsRequest, report::SyncState};
use serde_json::json;

use crate::household::{DESK, Household, NAS, PI};

#[tokio::test(start_paused = true)]
async fn a_file_that_both_change_gets_one_copy_until_that_is_deleted() {
    let mut home = Household::two_way("put f.txt 0").await;
    home.apart("put f.txt desk; put g same", "put g same").await;
    home.change(PI, "put f.txt pi").await;
    assert_eq!(home.meet().await, "f(desk).txt=desk f.txt=pi g=same");
    let lines = home.on(NAS).command::<ConflictsRequest>(json!({})).await.expect("the state is readable");
    assert_eq!((lines.len(), &*lines[0].path, &*lines[0].copies[0].label), (1, "f.txt", "desk"));
    assert!(home.docs(PI).join(&lines[0].copies[0].path).exists());
    assert_eq!(home.sync(PI).await.conflicts, 1);

    home.apart("put f.txt newer", "rm f\\ *").await;
    assert_eq!(home.meet().await, "f.txt=newer g=same");
    assert_eq!(home.sync(PI).await.conflicts, 0);
}

#[tokio::test(start_paused = true)]
async fn a_copy_can_replace_its_file_or_become_one() {
    let mut home = Household::two_way("put k 0").await;
    home.apart("for f in a b c; do put $f desk; done", "put k 1").await;
    home.change(PI, "for f in a b c; do put $f pi; done").await;
    home.meet().await;
    assert_eq!(home.change(PI, "mv a\\ * a; rm b; put c\\ * edited").await.conflicts, 0);
    assert_eq!(home.meet().await, "a=desk b=desk c=pi c(desk)=edited k=1");
}

/// The second machine either publishes while disconnected, or scans only after it has received the first machine's
/// changes.
#[tokio::test(start_paused = true)]
async fn edits_beat_deletions_and_follow_folders() {
    let setup = "for f in 2/d/f 2/d/g 3/d/f 3/d/g 4/d/s/t/f 4/d/g 5/a/f 5/b/g 6/f 6/d/f 7/d/f; do put $f $f; done";
    let one = "rm -r 2/d; put 2/x file; mv 3/d 3/e; mv 4/d/s 4/s; cd 5; mv a c; mv b a; mv c b; cd ../6; rm -r d f; put d 1; put f/f 2; cd ../7; mv d e; mkdir d; mv e d";
    let other =
        "put 2/d/f new; mkdir 2/x; put 3/d/f new; rm 3/d/g; put 3/d/h h; rm -r 4/d; put 5/a/f new; put 7/d/f new";
    for (is_offline, label, [on_desk, on_pi]) in
        [(true, "desk", [one, other]), (false, "desk", [one, other]), (false, "pi", [other, one])]
    {
        let mut home = Household::two_way(setup).await;
        if is_offline {
            home.apart(on_desk, on_pi).await;
        } else {
            home.sync_with(PI, json!({ "paused": true })).await.expect("it is paused");
            home.change(DESK, on_desk).await;
            home.change(PI, on_pi).await;
        }
        let expected = format!(
            "2/d/f=new 2/x({label})=file 2/x/= 3/e/f=new 3/e/h=h 4/s/t/f=4/d/s/t/f 5/a/g=5/b/g 5/b/f=new 6/d=1 6/f/f=2 7/d/e/f=new"
        );
        assert_eq!(home.meet().await, expected, "offline: {is_offline}");
    }
}

#[tokio::test(start_paused = true)]
async fn folders_that_are_moved_into_each_other_exist_once_and_are_not_written_again() {
    let mut home = Household::two_way("put p/f 1; put q/g 2").await;
    let inodes =
        |home: &Household| [DESK, PI].map(|machine| home.sh(machine, "find * -type f -printf '%f %i\\n' | sort"));
    let before = inodes(&home);
    home.apart("mv p q", "mv q p").await;
    let files = home.meet().await;
    assert!(["p/f=1 p/q/g=2", "q/g=2 q/p/f=1"].contains(&&*files), "{files}");
    assert_eq!(inodes(&home), before);
}

#[tokio::test(start_paused = true)]
async fn a_first_contact_asks_and_deletes_nothing() {
    let mut home = Household::found(3).await;
    home.sh(DESK, "put d/equal 1; put differs desk; put a 2");
    home.sh(PI, "put d/equal 1; put differs pi; put b 3");
    home.sync(DESK).await;
    let refusal = home.sync_with(PI, json!({})).await.expect_err("it asks").message;
    assert!(refusal.contains("1 equal, 1 different, 1 only in the folder, 1 only in the store"), "{refusal}");
    assert!(!home.docs(PI).join(".p2p-sync").exists() && home.on(PI).status().await.folders.is_empty());
    home.sync_with(PI, json!({ "yes": true })).await.expect("it joins");
    assert_eq!(home.meet().await, "a=2 b=3 d/equal=1 differs=desk differs(pi)=pi");
}

#[tokio::test(start_paused = true)]
async fn what_is_left_out_is_not_deleted() {
    for [out, back] in [
        [json!({ "exclude": ["video"] }), json!({ "exclude": [""] })],
        [json!({ "only": [["text"]] }), json!({ "only": [[]] })],
    ] {
        let mut home = Household::two_way("put text/a 0; for n in 1 2 3; do put video/$n $n; done").await;
        home.sync_with(PI, json!({ "options": out })).await.expect("it is left out");
        home.change(PI, "rm -r video").await;
        home.change(DESK, "rm video/1; put text/a new").await;
        home.sync(PI).await;
        assert_eq!(home.files(PI), "text/a=new");
        home.sync_with(PI, json!({ "options": back })).await.expect("it is included");
        assert_eq!(home.meet().await, "text/a=new video/2=2 video/3=3");
    }
}

#[tokio::test(start_paused = true)]
async fn ignored_files_stay_and_bring_no_folder_back() {
    let home = Household::two_way("put .p2pignore '*.o'; put d/f 1").await;
    home.change(PI, "put d/f.o 2; put e/g.o 3").await;
    home.change(DESK, "rm -r d").await;
    for machine in [PI, PI, DESK] {
        home.sync(machine).await;
    }
    assert_eq!([home.files(DESK), home.files(PI)], [".p2pignore=*.o", ".p2pignore=*.o d/f.o=2 e/g.o=3"]);
}

#[tokio::test(start_paused = true)]
async fn the_deletion_guard_asks_once_and_can_be_undone() {
    let mut home = Household::two_way("mkdir a b; for n in $(seq 20); do echo a$n >a/$n; echo b$n >b/$n; done").await;
    for (answer, left) in [("undo", 40), ("confirm", 20)] {
        assert_eq!(
            home.change(DESK, &format!("rm -r a; : >b/3; put b/1 {answer}")).await.state,
            SyncState::DeletionsWait
        );
        home.change(PI, &format!("put b/2 {answer}")).await;
        assert_eq!(home.sh(PI, "echo $(ls a | wc -l) $(cat b/1 b/3)"), format!("20 {answer} b3"));
        home.sync(DESK).await;
        assert_eq!(home.sh(DESK, "cat b/2"), answer);
        home.sync_with(DESK, json!({ answer: true })).await.expect("it is answered");
        let files = home.meet().await;
        assert_eq!((files.split(' ').count(), files.contains("b/3=b3")), (left, answer == "undo"), "{files}");
    }
    assert_eq!(home.change(DESK, "mv b/* .").await.state, SyncState::InStep, "moved files have not vanished");
}

#[tokio::test(start_paused = true)]
async fn times_modes_links_and_decomposed_names_arrive() {
    let home = Household::two_way("put d/f 1; chmod 4750 d/f; chmod 700 d; touch -d @1000000000 d/f; ln -s /nowhere l; : >empty; put my 1; put my-journal 2").await;
    assert_eq!(home.sh(PI, "stat -c %a d; stat -c '%a %Y' d/f"), "700\n750 1000000000");
    home.change(PI, "chmod 600 d/f; chmod 755 d; put e\u{301}/e\u{301} 1; rm my").await;
    home.sync(DESK).await;
    assert_eq!(home.sh(DESK, "stat -c %a d d/f"), "755\n600");
    home.change(DESK, "put \u{e9}/\u{e9} 2; put my-journal 3").await;
    home.sync(PI).await;
    assert_eq!(home.files(PI), "d/f=1 empty= e\u{301}/e\u{301}=2 l=-> /nowhere my-journal=3");
}

#[tokio::test(start_paused = true)]
async fn no_move_or_deletion_elsewhere_sends_what_is_excluded() {
    let home =
        Household::two_way("put firm/a 0; for d in d e f; do put $d/.p2pignore secret; put $d/s/f 0; done").await;
    home.sync_with(PI, json!({ "options": { "exclude": ["/firm/secret"] } })).await.expect("it is left out");
    home.change(PI, "for d in firm d e; do put $d/secret 1; done").await;
    home.change(DESK, "mv firm job; mv e g; rm -r d f").await;
    let skipped = home.sync(PI).await.skipped;
    assert!(skipped.len() == 1 && skipped[0].reason.contains("firm/secret would no longer be excluded"), "{skipped:?}");
    home.sync_with(PI, json!({ "options": { "exclude": ["/firm/secret", "/job/secret"] } })).await.expect("it moves");
    home.sync(PI).await;
    home.sync(DESK).await;
    assert_eq!(home.files(DESK), "g/.p2pignore=secret g/s/f=0 job/a=0");
    assert_eq!(home.sh(PI, "echo * */secret"), "d g job d/secret g/secret job/secret");
}

#[tokio::test(start_paused = true)]
async fn a_new_mode_yields_to_an_edit_and_to_a_deletion() {
    for is_offline in [false, true] {
        let mut home = Household::two_way("for f in edited deleted other both; do put $f 0; done").await;
        if is_offline {
            home.cut_off(PI).await;
        } else {
            home.pause_docs(PI).await;
        }
        home.change(DESK, "put edited 1; rm deleted both").await;
        home.change(PI, "put both 2; chmod 600 *").await;
        assert_eq!(home.meet().await, "both=2 edited=1 other=0");
        assert_eq!(home.sh(DESK, "stat -c %a other"), "600");
    }
}

#[tokio::test(start_paused = true)]
async fn lock_files_travel_and_do_not_count_as_vanished() {
    let mut home = Household::two_way(r#"put k 0; for n in $(seq 25); do put ".~lock.$n.odt#" $n; done"#).await;
    assert_eq!(home.change(DESK, "rm .~lock*").await.state, SyncState::InStep);
    assert_eq!(home.meet().await, "k=0");
}

#[tokio::test(start_paused = true)]
async fn a_moved_file_stays_until_its_new_name_is_written() {
    let mut home = Household::two_way("put old 1; put k 0").await;
    home.change(PI, "mkfifo new").await;
    home.change(DESK, "mv old new").await;
    assert_eq!(home.sync(PI).await.skipped.len(), 1);
    assert_eq!(home.sh(PI, "cat old"), "1");
    home.change(PI, "rm new").await;
    assert_eq!(home.meet().await, "k=0 new=1");
}

#[tokio::test(start_paused = true)]
async fn a_save_does_not_read_the_whole_tree_however_many_folders_are_in_use() {
    const FILES: u64 = 600;
    let home = Household::found(2).await;
    home.sh(DESK, &format!("for n in $(seq {FILES}); do echo $n >$n; done"));
    home.sync(DESK).await;
    let lookups_of = async |save| {
        tokio::time::sleep(super::MERGE_TIME).await;
        let before = home.machines.store(DESK).lookups();
        home.change(DESK, save).await;
        home.machines.store(DESK).lookups() - before
    };
    let alone = lookups_of("put 1 new").await;
    for number in 0..5 {
        let other = format!("other{number}");
        home.sh(DESK, &format!("mkdir ../{other}; cd ../{other}; for n in $(seq 40); do echo {other} $n >$n; done"));
        home.sync_with(DESK, json!({ "path": home.machines.home(DESK, &other) })).await.expect("it is synced");
    }
    let among_others = lookups_of("put 1 newer").await;
    assert!(among_others < alone + FILES * 3 / 4, "{among_others} against {alone}");
}
