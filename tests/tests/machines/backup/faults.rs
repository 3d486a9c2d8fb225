//! Tests faults during backups. Each fault must produce a clear message, and the last complete snapshot must remain
//! restorable.

use libtest_mimic::Trial;
use p2p_tests::process::{TIMEOUT, UserHome, mounts::SmallDisk, tree, utf8, wait::check, wait_until};

use super::{MIB, back_up, founder, judge, quick_repository, restic, snapshots, trial, wait_for_state, with_sample};
use crate::{NODE, trial_with};

pub fn trials() -> Vec<Trial> {
    vec![
        trial("disk_that_is_pulled_is_not_made_again_and_is_written_when_it_returns", pulled_disk),
        trial("full_disk_keeps_the_last_snapshot", full_disk),
        trial("disk_that_is_full_to_the_last_byte_is_pruned", full_prune),
        trial("damaged_pack_is_found_and_replaced", damaged_pack),
        trial("damaged_snapshot_or_index_is_named_by_a_restore_and_replaced_by_a_run", damaged_files),
        trial("damaged_snapshot_of_another_program_is_left_to_a_person", foreign_snapshot),
        trial("files_that_may_not_be_read_are_named_and_kept", forbidden_files),
        trial_with("backup::files_that_rclone_may_not_read_are_kept", &["restic", "rclone"], forbidden_to_rclone),
        trial("empty_directory_a_pack_after_a_file_with_its_bytes_is_kept", twin_tree),
        trial("lost_chunk_gives_a_snapshot_that_says_so", lost_chunk),
    ]
}

fn pulled_disk() -> Result<(), String> {
    let home = with_sample(NODE.daemon());
    quick_repository(&home, "usb");
    back_up(&home, "usb");
    home.shell("mv usb pocket; mkdir usb; echo new >files/new");
    home.run("add --name files files").ok();
    assert!(home.run("backup run usb").expect_code(4).stderr.contains("is not plugged in"));
    home.run("backup add usb usb").expect_code(4);
    assert_eq!(home.shell("ls -A usb"), "");
    home.shell("rmdir usb; mv pocket usb");
    wait_until("it has run by itself", TIMEOUT, || check(snapshots(&home, "usb").len() == 2, "one snapshot"));
    wait_until("it is idle", TIMEOUT, || check(!home.text("backup").contains("In progress"), "in use"));
    judge(&home, "usb");
    Ok(())
}

fn full_disk() -> Result<(), String> {
    let disk = SmallDisk::new(30)?;
    let home = with_sample(NODE.daemon());
    quick_repository(&home, utf8(&disk.external_path()));
    back_up(&home, utf8(&disk.external_path()));
    tree::write_random(&home.path("files/more"), 2, 20 * MIB);
    home.run("add --name files files").ok();
    assert!(home.run("backup run usb").expect_code(6).stderr.contains("is full"));
    wait_for_state(&home, "failed");
    assert!(home.node.status_text().contains("has failed"));
    home.run("restore files@1").ok();
    judge(&home, utf8(&disk.external_path()));
    home.run("backup run usb").ok();
    wait_for_state(&home, "ok");
    Ok(())
}

fn full_prune() -> Result<(), String> {
    let disk = SmallDisk::new(16)?;
    let top = disk.external_path();
    let top = utf8(&top);
    let repository = format!("{top}/usb");
    let home = UserHome::new(founder().start(), "mkdir files; echo 1 >files/a; echo secret >password");
    home.run("add --preserve --name files files").ok();
    for seed in 1..=3 {
        tree::write_random(&home.path("film"), seed, 3 * MIB);
        home.run(&format!("add --name film{seed} film")).ok();
    }
    quick_repository(&home, &repository);
    back_up(&home, &repository);
    let fill = || home.shell(&format!("cat /dev/zero 2>&1 >>{top}/other || true"));
    // The second round needs the reserve file, which the first prune must have recreated.
    for name in ["film1", "film2"] {
        home.run(&format!("rm {name}")).ok();
        fill();
        assert_eq!(home.fields("backup prune usb --dry-run", &["snapshots"]), ["1"]);
        home.run("backup prune usb").ok();
        home.shell(&format!("head -c 2M /dev/zero >>{top}/other"));
    }
    // Removing the reserve file simulates a repository on a server, which has no reserve.
    home.shell(&format!("rm {repository}/.p2p-node-reserve"));
    home.run("rm film3").ok();
    fill();
    let said = home.run("backup prune usb").expect_code(6).stderr;
    assert!(said.contains("other files off it") && !said.contains("backup prune"), "{said}");
    home.shell(&format!("truncate -s -100K {top}/other"));
    home.run("backup prune usb").ok();
    assert_eq!(snapshots(&home, &repository).len(), 1);
    judge(&home, &repository);
    Ok(())
}

fn damaged_pack() -> Result<(), String> {
    let home = with_sample(NODE.daemon());
    quick_repository(&home, "usb");
    back_up(&home, "usb");
    home.shell("pack=$(ls -S usb/data/*/* | head -1); printf damage | dd of=$pack bs=1 seek=5000000 conv=notrunc 2>&1");
    assert!(home.run("backup verify usb").expect_code(1).stderr.contains("The backup is damaged: its file data/"));
    wait_for_state(&home, "damaged");
    home.run("backup run usb").ok();
    wait_for_state(&home, "damaged");
    home.run("backup verify usb").ok();
    wait_for_state(&home, "ok");
    judge(&home, "usb");
    Ok(())
}

fn damaged_files() -> Result<(), String> {
    let home = UserHome::new(NODE.daemon().start(), "mkdir files; echo 1 >files/a; echo secret >password");
    let damage = |file: &str| home.shell(&format!("printf damage | dd of={file} bs=1 seek=50 conv=notrunc 2>&1"));
    home.run("add --preserve --name files files").ok();
    quick_repository(&home, "usb");
    back_up(&home, "usb");
    let first = home.shell("ls usb/snapshots/*");
    home.shell("echo 2 >files/a");
    home.run("add --name files files").ok();
    home.run("backup run usb").ok();
    home.shell("cp -r usb whole");
    damage(&home.shell(&format!("ls usb/snapshots/* | grep -v {first}")));
    for file in home.shell("ls usb/index/*").lines() {
        damage(file);
    }

    let new = UserHome::new(founder().start(), "echo secret >password");
    let restore = |name: &str| new.run(&format!("backup restore {} --password-file password", utf8(&home.path(name))));
    assert!(restore("usb").expect_code(7).text().contains("one stored folder or file may be missing or out of date"));
    assert_eq!(new.text("cat files/a"), "1");

    home.run("backup verify usb").expect_code(1);
    home.run("backup run usb").ok();
    home.run("backup verify usb").ok();
    judge(&home, "usb");

    // A restore that skipped a file because of a missing pack restores that file once the pack is back.
    new.run("mv files first").ok();
    home.shell("mkdir aside; for pack in whole/data/*/*; do [ $(stat -c %s $pack) -gt 150 ] || mv $pack aside; done");
    assert!(restore("whole").expect_code(7).text().contains("\n  a\n"));
    home.shell("for pack in $(ls aside); do mv aside/$pack whole/data/${pack:0:2}; done");
    restore("whole").ok();
    assert_eq!(new.text("cat files/a"), "2");
    Ok(())
}

fn foreign_snapshot() -> Result<(), String> {
    let home = UserHome::new(NODE.daemon().start(), "mkdir files; echo 1 >files/a; echo secret >password");
    quick_repository(&home, "usb");
    restic(&home, "usb", "backup password");
    let foreign = home.shell("ls usb/snapshots/*");
    home.run("add --preserve --name files files").ok();
    back_up(&home, "usb");
    home.shell("for file in usb/snapshots/*; do chmod u+w $file; echo damage >>$file; done");
    home.run("backup verify usb").expect_code(1);
    home.run("backup run usb").ok();
    let message = home.run("backup verify usb").expect_code(1).stderr;
    assert!(message.contains(&foreign["usb/".len()..]) && message.contains("until you delete it"), "{message}");
    home.shell(&format!("rm {foreign}"));
    home.run("backup verify usb").ok();
    judge(&home, "usb");
    Ok(())
}

/// Starts a machine with a backup at `usb`, where restic has since added a snapshot that the daemon may not read. The
/// file `foreign` lists restic's files.
fn with_foreign_files(scheme: &str) -> Result<UserHome, String> {
    // Without these capabilities, root cannot read another user's private files.
    let rights = "-dac_override,-dac_read_search";
    let limited = NODE.daemon().prefix(["setpriv", "--bounding-set", rights, "--inh-caps", rights]);
    if !p2p_node_platform::is_superuser() {
        return Err("it needs root".to_owned());
    }
    let home = UserHome::new(limited.start(), "mkdir files; echo 1 >files/a");
    quick_repository(&home, "usb");
    home.run("add --preserve --name files files").ok();
    back_up(&home, &format!("{scheme}:{}", home.path("usb").display()));
    home.shell("find usb -type f | sort >own");
    restic(&home, "usb", "backup password");
    home.shell(
        "find usb -type f | sort | comm -13 own - >foreign; xargs chown 4321 <foreign; xargs chmod 400 <foreign",
    );

    home.shell("echo 2 >files/a");
    home.run("add --preserve --name files files").ok();
    Ok(home)
}

fn forbidden_to_rclone() -> Result<(), String> {
    let home = with_foreign_files("rclone")?;
    for _ in 0..4 {
        let _may_fail = home.run("backup run usb");
    }
    home.shell("xargs chown 0 <foreign");
    restic(&home, "usb", "dump --no-lock --path $PWD/password latest /password | cmp - password");
    Ok(())
}

fn forbidden_files() -> Result<(), String> {
    let home = with_foreign_files("local")?;
    let message = home.run("backup run usb").expect_code(6).stderr;
    assert!(message.contains("may not be read") && message.contains("4321"), "{message}");
    home.shell("xargs chown 0 <foreign");
    home.run("backup run usb").ok();
    judge(&home, "usb");
    Ok(())
}

fn twin_tree() -> Result<(), String> {
    let setup = r#"mkdir -p files/empty; printf '{"nodes":[]}\n' >files/a; echo secret >password"#;
    let home = UserHome::new(NODE.daemon().start(), setup);
    // The backup library processes files before their directory. Enough data for several packs ensures that the first
    // file's blob is already indexed when the identical tree is written.
    for seed in 0..12 {
        tree::write_random(&home.path(&format!("files/between-{seed}")), seed, 8 * MIB);
    }
    home.run("add --preserve --name files files").ok();
    quick_repository(&home, "usb");
    back_up(&home, "usb");
    judge(&home, "usb");
    Ok(())
}

fn lost_chunk() -> Result<(), String> {
    let mut home = UserHome::new(NODE.daemon().start(), "mkdir files; echo old >files/bad; echo secret >password");
    home.run("add --preserve --name files files").ok();
    quick_repository(&home, "usb");
    back_up(&home, "usb");
    home.shell("echo sector-is-fine >files/bad; echo good >files/good");
    home.run("add --name files files").ok();
    home.node.terminate();
    home.shell(&format!(
        "LC_ALL=C sed -i s/sector-is-fine/sector-is-gone/ {}/segments/*.seg",
        utf8(home.node.data_dir())
    ));
    home.node.restart();
    for _ in 0..2 {
        assert!(home.run("backup run usb").expect_code(5).text().contains("\n  files/bad\n"));
    }
    wait_for_state(&home, "incomplete");
    assert_eq!(snapshots(&home, "usb").len(), 2);
    assert_eq!(restic(&home, "usb", "dump --tag complete latest /files/bad"), "old");
    assert!(restic(&home, "usb", "check --read-data").contains("no errors were found"));

    home.run("mv files broken").ok();
    assert!(home.run("backup restore usb --password-file password").expect_code(7).text().contains("\n  bad\n"));
    assert_eq!([home.text("cat files/bad"), home.text("cat files/good")], ["old", "good"]);
    Ok(())
}
