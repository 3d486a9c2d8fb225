//! Tests that `backup restore` repairs a stored name by recovering its lost chunks from a backup.

use p2p_node::api::commands::backup::BackupRestoreRequest;
use p2p_node::report::BackupRestoreLine;

use super::{backups::add_backup, *};

/// Starts `nas`, which stores the only copies and has the folder `films` in its home directory, and the light machine
/// `desk`.
async fn with_one_copy() -> Household {
    let mut home = Household::found(2).await;
    make_light(&mut home, DESK).await;
    home.restart_with(NAS, |settings| settings.replicas = 1).await;
    home.write(NAS, "films/good", "a sound film");
    home.write(NAS, "films/old/bad", "a rotting film");
    home.write(NAS, "films/old/empty", "");
    home.write(NAS, "films/long", &incompressible_text("long", 1_200_000));
    #[cfg(unix)]
    {
        let path = |name| home.machines.home(NAS, "films").join(name);
        std::os::unix::fs::symlink("good", path("link")).expect("a writable directory");
        fs::hard_link(path("good"), path("twin")).expect("a writable directory");
    }
    home
}

/// Destroys `nas`, keeping only its backup disk, and starts a replacement.
async fn replace_nas(home: &mut Household) {
    sleep(MOMENT).await;
    home.machines.kill(NAS).await;
    fs::rename(home.machines.home(NAS, "usb"), home.write(DESK, "password", "secret").with_file_name("usb"))
        .expect("it is there");
    home.machines.replace_machine(NAS, DESK).await;
    sleep(MOMENT).await;
}

/// Runs `backup restore` on `nas`, from the backup disk in the home directory of `keeper`.
async fn restore(home: &Household, keeper: Machine) -> Vec<BackupRestoreLine> {
    let location = json!({ "target": home.machines.home(keeper, "usb"), "directory": "/", "password": "secret" });
    home.on(NAS).command::<BackupRestoreRequest>(json!({ "location": location, "only": [] })).await.expect("it runs")
}

async fn versions(home: &Household) -> Vec<(String, String, u64)> {
    let mut all = Vec::from_iter(home.on(NAS).ls().await.into_iter().map(|line| (line.name, line.cid, line.version)));
    all.sort();
    all
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_name_comes_back_with_its_version_and_cid() {
    let mut home = with_one_copy().await;
    for folder in ["one", "two", "sealed"] {
        home.write(NAS, &format!("{folder}/a/small"), folder);
        home.write(NAS, &format!("{folder}/a/empty"), "");
        home.write(NAS, &format!("{folder}/large"), &incompressible_text(folder, 1_200_000));
    }
    // With this many directories, the block list of the two-way folder's state is sharded and needs a manifest.
    for number in 0..300 {
        home.write(NAS, &format!("two/{number}/file"), "text");
    }
    for line in [
        "add ~/films --name plain",
        "add ~/films --name kept --preserve",
        "add ~/films --name secret --preserve --encrypt",
        "add ~/films --name cut --chunker fastcdc",
        "add ~/films --name sized --chunker size-50000",
        "add ~/films/long --name file --encrypt",
        "add ~/one/a",
        "sync ~/one",
        "sync ~/two --two-way",
        "sync ~/sealed --two-way --encrypt",
    ] {
        run(&mut home, NAS, line).await;
    }
    add_backup(&mut home, NAS).await;
    home.on(NAS)
        .http(crate::client::Login::Drive, "PUT /dav/plain/uploaded", "by the drive")
        .await
        .expect("it is stored");
    sleep(4 * MOMENT).await;
    run(&mut home, NAS, "backup run usb").await;
    let before = versions(&home).await;
    replace_nas(&mut home).await;

    let lines = restore(&home, DESK).await;
    assert!(lines.len() == before.len() && lines.iter().all(|line| line.existed && line.complete), "{lines:#?}");
    assert_eq!(versions(&home).await, before);
    for reference in before
        .iter()
        .map(|(name, cid, _)| if name == "a" || name.is_empty() { &**cid } else { name })
        .chain(["plain@1"])
    {
        run(&mut home, NAS, &format!("verify {reference}")).await;
    }
    run(&mut home, NAS, "sync ~/sealed --two-way").await;
    assert_eq!(fs::read_to_string(home.machines.home(NAS, "sealed/a/small")).expect("it has come"), "sealed");
    assert!(restore(&home, DESK).await.iter().all(|line| line.complete && !line.mended));
}

#[tokio::test(start_paused = true)]
async fn status_leads_from_a_dead_machine_to_its_backup() {
    let mut home = with_one_copy().await;
    run(&mut home, NAS, "add ~/films --name films").await;
    add_backup(&mut home, NAS).await;
    sleep(8 * MOMENT).await;
    replace_nas(&mut home).await;
    let [usb, password] = ["usb", "password"].map(|path| home.machines.home(DESK, path));
    let heir = user(&mut home, NAS).choosing("the backup usb contains").filling("TARGET", usb.display());
    heir.filling("FILE", password.display()).cure(FindingKind::FilesLost).await;
    home.wait_for_file("films/old/bad", "a rotting film").await;
}

#[tokio::test(start_paused = true)]
async fn a_newer_version_is_repaired_where_it_can_be_and_no_file_is_replaced() {
    let mut home = with_one_copy().await;
    run(&mut home, NAS, "add ~/films --name films --preserve").await;
    add_backup(&mut home, NAS).await;
    run(&mut home, NAS, "backup rm usb").await;
    home.put(NAS, "films/twin", "a later cut").await;
    for line in ["mv films/old films/moved", "forget films --before now", "mv films movies"] {
        run(&mut home, NAS, line).await;
    }
    // Once the trash is empty, the next folder called `films` gets the same origin as the renamed folder.
    home.wait_for_empty_trash().await;
    home.machines.store(NAS).damage(b"rotting");
    let lines = restore(&home, NAS).await;
    assert!(lines[0].mended && lines[0].name == "movies", "{lines:?}");
    assert_eq!(home.on(NAS).cat("movies/moved/bad").await.expect("it is back"), "a rotting film");

    home.machines.store(NAS).damage(b"later cut");
    let line = restore(&home, NAS).await.remove(0);
    assert!(!line.complete && line.name == "movies" && line.restored_as.as_deref() == Some("films"), "{line:?}");
    home.put(NAS, "films/other", "in the way").await;
    for _ in 0..2 {
        let line = restore(&home, NAS).await.remove(0);
        assert!(!line.complete && line.lacking == ["twin"], "{line:?}");
        assert_eq!(line.restored_as.as_deref(), Some("movies (restored)"));
    }
    let aside = home.on(NAS).tree("movies (restored)").await.expect("it is stored");
    assert_eq!(aside, [("twin".to_owned(), "a sound film".to_owned())].into());
    home.on(NAS).cat("movies/twin").await.expect_err("the older one has not taken its place");

    for line in ["rm movies/twin", "mv 'movies (restored)/twin' movies/", "verify movies"] {
        run(&mut home, NAS, line).await;
    }
    home.wait_for_file("movies/twin", "a sound film").await;
}

#[tokio::test(start_paused = true)]
async fn what_is_newer_than_the_backup_comes_from_its_folder_or_gives_way_to_the_restored_one() {
    let mut home = with_one_copy().await;
    home.write(DESK, "letters/first", "first");
    run(&mut home, DESK, "sync ~/letters --replicas 1").await;
    run(&mut home, NAS, "add ~/films --name films").await;
    add_backup(&mut home, NAS).await;
    run(&mut home, NAS, "backup rm usb").await;
    home.put(NAS, "films/later", "later").await;
    home.write(DESK, "letters/second", "second");
    run(&mut home, DESK, "sync ~/letters").await;
    replace_nas(&mut home).await;

    let line = restore(&home, DESK).await.remove(0);
    assert!(line.still_lost && line.lacking.is_empty(), "{line:?}");
    run(&mut home, DESK, "sync letters --resume").await;
    for line in ["rm films", "mv 'films (restored)' films", "verify films"] {
        run(&mut home, NAS, line).await;
    }
    home.wait_for_file("letters/second", "second").await;
    home.wait_for_file("films/old/bad", "a rotting film").await;
}

#[tokio::test(start_paused = true)]
async fn a_prune_spares_a_folder_that_may_have_moved_into_what_cannot_be_read() {
    let mut home = with_one_copy().await;
    for line in ["add ~/films --name films", "mkdir -p media/shelf/a-telling-name"] {
        run(&mut home, NAS, line).await;
    }
    add_backup(&mut home, NAS).await;
    run(&mut home, NAS, "mv films media/shelf/").await;
    home.machines.store(NAS).damage(b"a-telling-name");
    home.restart_with(NAS, |_| {}).await;
    run(&mut home, NAS, "backup prune usb").await;
    assert!(restore(&home, NAS).await.iter().any(|line| line.name == "films" && line.complete));
}

#[tokio::test(start_paused = true)]
async fn an_unchanged_directory_is_not_read_by_a_run() {
    let mut home = with_one_copy().await;
    home.write(NAS, "films/old/deep/a-telling-name", "text");
    run(&mut home, NAS, "add ~/films --name films").await;
    add_backup(&mut home, NAS).await;
    home.put(NAS, "films/new", "new").await;
    home.machines.store(NAS).damage(b"a-telling-name");
    home.restart_with(NAS, |_| {}).await;
    run(&mut home, NAS, "backup run usb").await;
    assert!(restore(&home, NAS).await[0].mended);
}

#[tokio::test(start_paused = true)]
async fn generated_password_restores_as_it_is_copied_from_paper() {
    let mut home = with_docs(1).await;
    let added = try_run(&mut home, NAS, "backup add usb ~/usb").await.expect("it is added");
    let added: serde_json::Value = serde_json::from_str(added.lines().next().expect("a line")).expect("JSON");
    run(&mut home, NAS, "backup run usb").await;
    home.write(NAS, "paper", &added["password"].as_str().expect("it is generated").to_uppercase().replace('-', " "));
    assert!(try_run(&mut home, NAS, "backup restore ~/usb --password-file ~/paper").await.unwrap().contains("docs"));
}

#[tokio::test(start_paused = true)]
async fn a_folder_that_has_lost_only_its_state_is_not_replaced_by_an_older_one() {
    let mut home = with_one_copy().await;
    home.restart_with(NAS, |settings| settings.label = p2p_protocol::Label::new("in-the-state")).await;
    run(&mut home, NAS, "sync ~/films --two-way").await;
    add_backup(&mut home, NAS).await;
    home.write(NAS, "films/new", "after the backup");
    for line in ["backup rm usb", "sync ~/films", "sync ~/films --stop"] {
        run(&mut home, NAS, line).await;
    }
    home.machines.store(NAS).damage(b"in-the-state");
    let line = restore(&home, NAS).await.remove(0);
    assert!(line.has_all_files && !line.complete && line.restored_as.is_none(), "{line:?}");
    for line in ["get films ~/again", "rm films", "sync ~/again --two-way --name films", "verify films"] {
        run(&mut home, NAS, line).await;
    }
    home.wait_for_file("films/new", "after the backup").await;
}

#[tokio::test(start_paused = true)]
async fn a_survivor_that_was_off_neither_hides_nor_replaces_the_newer_snapshot() {
    let mut home = with_one_copy().await;
    run(&mut home, NAS, "add ~/films --name films").await;
    add_backup(&mut home, NAS).await;
    sleep(MOMENT).await;
    home.machines.kill(DESK).await;
    home.put(NAS, "films/last", "the last cut").await;
    run(&mut home, NAS, "backup run usb").await;
    home.machines.kill(NAS).await;
    home.machines.start(DESK).await;
    replace_nas(&mut home).await;

    let line = restore(&home, DESK).await.remove(0);
    assert!(line.ahead && !line.complete, "{line:?}");
    home.wait_for_file("films (restored)/last", "the last cut").await;
    run(&mut home, DESK, "backup add usb ~/usb --password-file ~/password").await;
    let said = try_run(&mut home, DESK, "backup run usb").await.expect("it runs");
    assert!(said.contains("films, whose newer files have not been restored"), "{said}");

    // `--at` distinguishes snapshots only to the second, and the paused clock does not advance the date, so sleep in
    // real time.
    std::thread::sleep(Duration::from_secs(1));
    home.put(DESK, "films/other", "a later cut").await;
    run(&mut home, DESK, "backup run usb").await;
    let line = restore(&home, DESK).await.remove(0);
    assert!(line.complete && line.namesakes.len() == 1, "{line:?}");

    let notice = home.on(DESK).status().await.notices.remove(0).message;
    let (_, time) = notice.split_once("snapshot from ").expect(&notice);
    home.rm(DESK, "films (restored)").await;
    let line = format!("backup restore ~/usb --password-file ~/password --only films --at {time}");
    let said = try_run(&mut home, DESK, &line).await;
    assert_eq!(home.on(DESK).cat("films (restored)/last").await.ok().as_deref(), Some("the last cut"), "{said:?}");
    run(&mut home, DESK, "status --dismiss").await;
    run(&mut home, DESK, "backup run usb").await;
    assert!(home.on(DESK).status().await.notices.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_file_is_repaired_from_the_name_that_it_was_moved_out_of() {
    let mut home = with_one_copy().await;
    run(&mut home, NAS, "add ~/films --name films").await;
    run(&mut home, NAS, "mkdir archive").await;
    add_backup(&mut home, NAS).await;
    run(&mut home, NAS, "backup rm usb").await;
    run(&mut home, NAS, "mv films/old archive/old").await;
    home.machines.store(NAS).damage(b"rotting");
    let line = restore(&home, NAS).await.remove(0);
    assert!(line.mended && line.name == "archive", "{line:?}");
}

#[tokio::test(start_paused = true)]
async fn a_machine_that_uses_a_number_again_hides_no_snapshot() {
    let mut home = Household::found(1).await;
    home.write(NAS, "films/good", "a sound film");
    run(&mut home, NAS, "add ~/films --name films --keep 100").await;
    let image = home.machines.image(NAS);
    home.put(NAS, "films/last", "the last cut").await;
    add_backup(&mut home, NAS).await;
    run(&mut home, NAS, "backup rm usb").await;
    home.machines.replace_disk(NAS, image).await;
    home.machines.start(NAS).await;
    home.put(NAS, "films/other", "another cut").await;
    assert!(restore(&home, NAS).await[0].ahead);
    home.wait_for_file("films (restored)/last", "the last cut").await;

    let fs = home.on(NAS).node.fs().clone();
    assert_eq!(fs.names().current_named("films (restored)").await.unwrap().terms().policy.keep, Some(100));
    // Backups of release 0.3 recorded neither the origin nor the publisher.
    let trace = |version| p2p_node::vfs::FolderTrace { name: "films".to_owned(), origin: None, version };
    assert_eq!(
        [1, 2, 3].map(|number| fs.names().has_missed(&trace(number), None, |it| it.version == 1 && number == 1)),
        [false, true, true]
    );
}
