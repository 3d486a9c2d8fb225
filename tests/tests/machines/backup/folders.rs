//! Tests what happens to a folder's backup snapshots after renames, reuse of its name, a move to a new network, and
//! damage.

use libtest_mimic::Trial;
use p2p_tests::process::{UserHome, tree, utf8};

use super::{MIB, back_up, faulty_server::FaultyServer, founder, quick_repository, restic, snapshots, trial};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("snapshots_follow_a_rename_and_not_the_next_folder_of_that_name", renames),
        trial("folder_that_is_moved_into_another_stays_in_it_through_a_prune", moved),
        trial("content_that_was_encrypted_without_a_name_is_restored", encrypted_without_a_name),
        trial("prune_of_a_full_target_tells_a_moved_folder_from_a_deleted_one", moved_while_full),
        trial("prune_gives_up_no_loss_that_was_not_named_or_counted", further_loss),
        trial("empty_folder_of_a_new_network_hides_nothing_and_is_filled", new_machine),
        trial("file_that_cannot_be_stored_again_is_named_and_only_a_prune_drops_it", unmendable),
        trial("target_that_refuses_deletions_is_mended_and_goes_on", append_only),
        trial("restore_bridges_a_lost_directory_and_tells_the_next_run_of_damage", damaged_restore),
        trial("synced_name_gets_the_restored_files_beside_it", beside),
        trial("one_lost_photo_is_mended_from_its_own_bytes", one_photo),
        trial("backup_is_not_complete_before_it_has_a_newly_chosen_name", widened),
    ]
}

fn run_all(home: &UserHome, lines: &[&str]) {
    for line in lines {
        home.run(line).ok();
    }
}

fn with_pictures() -> UserHome {
    let home = UserHome::new(founder().start(), "mkdir Pictures other; echo kept >Pictures/kept; echo 1 >other/one");
    tree::write_random(&home.path("Pictures/deleted"), 1, MIB / 4);
    quick_repository(&home, "usb");
    home.run("add --name Pictures Pictures").ok();
    home
}

fn restore(home: &UserHome) -> String {
    format!("backup restore {} --password-file {}", utf8(&home.path("usb")), utf8(&home.path("password")))
}

fn renames() -> Result<(), String> {
    let home = with_pictures();
    back_up(&home, "usb --only Pictures");
    assert!(home.text("backup").contains("It excludes all but Pictures."));
    run_all(&home, &["rm Pictures/deleted", "backup run usb", "mv Pictures Photos", "backup prune usb"]);
    assert_eq!(snapshots(&home, "usb").len(), 2);
    run_all(&home, &["mv Photos Albums", "add --name Pictures other"]);
    assert_eq!(home.fields("backup run usb", &["snapshots", "read_files"]), ["2 1"]);
    home.run("rm Pictures").ok();
    assert_eq!(home.fields("backup prune usb", &["snapshots", "names"]), [r#"1 ["Pictures"]"#]);
    assert!(restic(&home, "usb", "find deleted").contains("/Pictures/deleted"));

    let new = UserHome::new(founder().start(), "");
    assert_eq!(new.fields(&restore(&home), &["name"]), ["Albums"]);
    run_all(&home, &["rm Albums", "add --name other other"]);
    // The snapshots of the removed name are kept, because its files may have been moved into a folder that the backup
    // excludes.
    assert_eq!(home.fields("backup prune usb", &["snapshots"]), ["0"]);
    back_up(&home, "usb --only other");
    assert_eq!(home.fields("backup prune usb", &["snapshots", "names"]), [r#"3 ["Albums"]"#]);
    Ok(())
}

fn moved() -> Result<(), String> {
    let home = with_pictures();
    home.run("add --name Media other").ok();
    back_up(&home, "usb");
    run_all(&home, &["mv Pictures Media/", "backup prune usb"]);
    assert_eq!(restic(&home, "usb", "dump latest /Media/Pictures/kept"), "kept");
    Ok(())
}

fn encrypted_without_a_name() -> Result<(), String> {
    let home = with_pictures();
    home.shell("head -c 3M /dev/urandom >other/large");
    let reference = home.text("add --encrypt other");
    back_up(&home, "usb");
    assert_eq!(home.fields("backup run usb", &["snapshots"]), ["0"]);
    assert!(home.text("backup").contains("does not protect against a disk failure"));
    home.run("backup verify usb").ok();
    restic(&home, "usb", "check --read-data");

    let new = UserHome::new(founder().start(), "");
    for _ in 0..2 {
        new.run(&restore(&home)).ok();
    }
    new.run(&format!("get {} -o other", reference.trim())).ok();
    new.shell(&format!("diff -r other '{}'", home.path("other").display()));
    Ok(())
}

fn moved_while_full() -> Result<(), String> {
    let home = with_pictures();
    run_all(&home, &["mkdir Media", "add --name other other"]);
    let server = FaultyServer::start(&home.path("usb"));
    back_up(&home, &server.address);
    server.faults().upload_status = Some(507);
    server.faults().takes_locks = true;
    run_all(&home, &["mv Pictures Media/", "rm Media/Pictures/kept", "rm other"]);
    // This server refuses even the new index that the prune must write.
    assert!(home.run("backup prune usb").stderr.contains("is full"));
    let listed = restic(&home, "usb", "snapshots");
    assert!(listed.contains("/Pictures") && !listed.contains("/other"), "{listed}");
    server.faults().upload_status = None;
    assert_eq!(home.fields("backup prune usb", &["names"]), [r#"["Pictures"]"#]);
    restic(&home, "usb", "dump --path /Media latest /Media/Pictures/deleted | cmp - Pictures/deleted");
    Ok(())
}

fn further_loss() -> Result<(), String> {
    let home = with_pictures();
    home.shell("for n in $(seq 24); do cp Pictures/deleted Pictures/$n; done");
    tree::write_random(&home.path("other/film"), 2, MIB / 8);
    run_all(&home, &["add --name Pictures Pictures", "add --name other other"]);
    back_up(&home, "usb");
    home.shell("rm Pictures/deleted Pictures/[0-9]* other/film");
    run_all(&home, &["add --keep 1 --name Pictures Pictures", "add --keep 1 --name other other", "backup run usb"]);
    damage_largest_pack(&home);
    home.run("backup verify usb").expect_code(1);
    let said = home.run("backup run usb").ok().stderr;
    assert!(said.contains("5 more"), "{said}");

    home.shell("rm $(ls -S usb/data/*/* | sed -n 2p)");
    home.run("backup prune usb").expect_code(1);
    assert!(restic(&home, "usb", "find film").contains("/other/film"));
    assert!(home.text("backup prune usb --dry-run").contains("6 more"));
    run_all(&home, &["backup prune usb", "backup verify usb"]);
    Ok(())
}

fn new_machine() -> Result<(), String> {
    let old = with_pictures();
    back_up(&old, "usb");
    old.run("backup rm usb").ok();
    for line in ["sync --two-way Pictures", "add --name Pictures Pictures"] {
        let new = UserHome::new(founder().start(), "mkdir Pictures; echo secret >password");
        new.run(line).ok();
        back_up(&new, utf8(&old.path("usb")));
        assert!(new.text("backup").contains("It excludes the empty Pictures"));
        assert_eq!(snapshots(&old, "usb").len(), 1);
        new.run(&restore(&old)).ok();
        assert_eq!(new.text("cat Pictures/kept"), "kept");
        assert!(new.text(&restore(&old)).contains("is already here as of"));
    }
    let new = UserHome::new(founder().start(), "mkdir Pictures; echo 1 >Pictures/new; echo secret >password");
    new.run("add --name Pictures Pictures").ok();
    new.wait_for(&format!("[ $(date +%s) -gt {} ]", new.shell("date +%s")));
    back_up(&new, utf8(&old.path("usb")));
    let said = new.text(&restore(&old));
    let (_, advice) = said.split_once("earlier folder of this name, which ").expect(&said);
    new.run("mv Pictures mine").ok();
    new.run(&format!("{} {}", restore(&old), advice.trim_end_matches(" restores."))).ok();
    assert_eq!(new.text("cat Pictures/kept"), "kept");
    Ok(())
}

fn damage_largest_pack(home: &UserHome) -> String {
    home.shell(
        "pack=$(ls -S usb/data/*/* | head -1); echo damage | dd of=$pack bs=1 seek=9000 conv=notrunc; echo $pack",
    )
}

fn unmendable() -> Result<(), String> {
    let home = with_pictures();
    back_up(&home, "usb");
    restic(&home, "usb", "backup Pictures");
    run_all(&home, &["rm Pictures/deleted", "backup run usb"]);
    damage_largest_pack(&home);
    home.run("backup verify usb").expect_code(1);
    // The damaged data is still in the name's history, so the next run can repair the backup.
    run_all(&home, &["backup run usb", "backup verify usb", "forget Pictures --before now"]);

    let pack = damage_largest_pack(&home);
    home.run("backup verify usb").expect_code(1);
    assert!(home.run("backup run usb").ok().stderr.contains("has lost /Pictures/deleted as of "));
    assert!(home.run("backup verify usb").expect_code(1).stderr.contains("`p2p-node backup prune usb`"));
    let preview = home.text("backup prune usb --dry-run");
    assert!(preview.contains("Would remove the lost data from its snapshots: /Pictures/deleted"), "{preview}");
    assert!(home.path(&pack).exists());
    run_all(&home, &["backup prune usb", "backup verify usb"]);
    assert!(!home.path(&pack).exists());
    assert!(restic(&home, "usb", "check --read-data").contains("no errors were found"));
    assert_eq!(restic(&home, "usb", "find kept").matches("/Pictures/kept").count(), 3);
    assert_eq!(restic(&home, "usb", "dump --tag incomplete latest /Pictures/kept"), "kept");
    Ok(())
}

fn append_only() -> Result<(), String> {
    let home = with_pictures();
    let server = FaultyServer::start(&home.path("usb"));
    server.faults().deletion_status = Some(403);
    server.faults().takes_locks = true;
    back_up(&home, &server.address);
    damage_largest_pack(&home);
    home.run("backup verify usb").expect_code(1);
    run_all(&home, &["add --name other other", "backup run usb"]);
    assert!(home.run("backup verify usb").expect_code(1).stderr.contains("until a run is allowed to delete it"));
    let new = UserHome::new(founder().start(), "");
    assert_eq!(new.fields(&restore(&home), &["name"]), ["Pictures", "other"]);
    server.faults().deletion_status = None;
    run_all(&home, &["backup run usb", "backup verify usb"]);
    assert!(restic(&home, "usb", "check --read-data").contains("no errors were found"));
    Ok(())
}

fn one_photo() -> Result<(), String> {
    let mut home = with_pictures();
    for seed in 0..40 {
        tree::write_random(&home.path(&format!("Pictures/{seed}.jpg")), 10 + seed, MIB / 2);
    }
    home.shell("echo sector-is-fine >>Pictures/20.jpg");
    home.run("add --name Pictures Pictures").ok();
    let server = FaultyServer::start(&home.path("usb"));
    back_up(&home, &server.address);
    let history = home.fields("history Pictures", &["version", "cid"]);
    home.node.terminate();
    let segments = home.node.data_dir().join("segments");
    home.shell(&format!("LC_ALL=C sed -i s/sector-is-fine/sector-is-gone/ {}/*.seg", utf8(&segments)));
    home.node.restart();
    server.faults().pack_bytes = 0;
    let restore = format!("backup restore {} --password-file password", server.address);
    assert!(home.text(&restore).contains("was repaired and is complete again"));
    let read = server.faults().pack_bytes;
    println!("{read} bytes of packs were read for a photo of {}", MIB / 2);
    assert!(read < 600_000, "{read}");
    home.run("get Pictures -o back").ok();
    home.shell("diff -r Pictures back");
    assert_eq!(home.fields("history Pictures", &["version", "cid"]), history);
    assert!(home.text(&restore).contains("is already here as of"));
    Ok(())
}

fn damaged_restore() -> Result<(), String> {
    let old = with_pictures();
    back_up(&old, "usb");
    old.shell("ls usb/data/*/* >first; : >Pictures/later");
    run_all(&old, &["add --name Pictures Pictures", "backup run usb", "backup rm usb"]);
    old.shell("shred $(ls usb/data/*/* | grep -vxFf first) --exact");
    damage_largest_pack(&old);
    let new = UserHome::new(founder().start(), "echo secret >password");
    assert!(new.run(&restore(&old)).expect_code(7).text().ends_with("earlier snapshot:\n  .\n  deleted\n"));
    assert_eq!(new.text("cat Pictures/kept"), "kept");

    new.run(&format!("add --name found {}", utf8(&old.path("Pictures/deleted")))).ok();
    back_up(&new, utf8(&old.path("usb")));
    restic(&old, "usb", "dump --path /found latest /found | cmp - Pictures/deleted");
    let pruned = new.text("backup prune usb");
    assert!(pruned.contains("Removed the lost data from its snapshots: all of /Pictures as of "), "{pruned}");
    assert!(restic(&old, "usb", "check --read-data").contains("no errors were found"));
    Ok(())
}

fn beside() -> Result<(), String> {
    let old = with_pictures();
    back_up(&old, "usb");
    let new = UserHome::new(founder().start(), "mkdir Pictures; echo newer >Pictures/kept");
    new.run("sync --two-way Pictures").ok();
    assert!(new.run(&restore(&old)).expect_code(7).text().contains("restored to \"Pictures (restored)\""));
    assert_eq!(new.run_words(&["cat", "Pictures (restored)/kept"]).ok().text(), "kept\n");
    assert_eq!(new.text("cat Pictures/kept"), "newer");
    Ok(())
}

fn widened() -> Result<(), String> {
    let home = with_pictures();
    home.run("add --name other other").ok();
    let server = FaultyServer::start(&home.path("usb"));
    back_up(&home, &format!("{} --only Pictures", server.address));
    server.faults().upload_status = Some(507);
    server.faults().takes_locks = true;
    home.run(&format!("backup add usb {} --only Pictures --only other", server.address)).ok();
    assert!(!home.run("backup").text().contains("is complete"));
    Ok(())
}
