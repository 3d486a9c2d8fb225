//! Tests that a changed mtime is synced like a changed mode.

use crate::household::{DESK, Household, PI};

#[tokio::test(start_paused = true)]
async fn every_changed_date_is_synced() {
    let mut home = Household::two_way("put small 0; seq 50000 >large; touch -d '2024-05-10 12:00' small large").await;
    for (machine, date, other_has, new_versions) in [
        (DESK, "2024-05-10 12:00", "2024-05-10 12:00", 0),
        (DESK, "2024-05-10 06:00", "2024-05-10 06:00", 1),
        (PI, "2025-01-01 00:00", "2025-01-01 00:00", 1),
        (DESK, "2020-07-01 08:00", "2020-07-01 08:00", 1),
        (PI, "1975-03-02 09:00", "1975-03-02 09:00", 1),
    ] {
        let before = home.version().await;
        home.change(machine, &format!("touch -d '{date}' small large")).await;
        home.meet().await;
        let other = if machine == DESK { PI } else { DESK };
        assert_eq!(home.sh(other, "for f in small large; do date -r $f '+%F %R'; done | uniq"), other_has);
        assert_eq!(home.version().await - before, new_versions, "{date}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_later_date_survives_other_changes_of_metadata() {
    const LATER: &str = "touch -d 2024-06-01 $f";
    const LATER_WITH_MODE: &str = "touch -d 2024-06-01 $f; chmod 600 $f";
    let mut home = Household::two_way("for f in a b c d; do put $f 0; done; touch -d 2015-01-01 *").await;
    for (file, on_desk, on_pi, mode) in [
        ("a", LATER_WITH_MODE, &["ln $f ../link; rm ../link"][..], "600"),
        ("b", LATER_WITH_MODE, &["chmod 640 $f"][..], "640"),
        ("c", LATER, &["chmod 600 $f"][..], "600"),
        ("d", LATER, &["chmod 600 $f", "chmod 644 $f"][..], "644"),
    ] {
        home.change(DESK, &format!("f={file}; {on_desk}")).await;
        home.meet().await;
        // The desk receives all of the other machine's changes at once.
        home.pause_docs(DESK).await;
        for script in on_pi {
            home.change(PI, &format!("f={file}; {script}")).await;
        }
        home.change(DESK, "true").await;
        home.meet().await;
        for machine in [DESK, PI] {
            let found = home.sh(machine, &format!("date -r {file} +%Y; stat -c %a {file}"));
            assert_eq!(found, format!("2024\n{mode}"), "{file}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_date_of_an_older_copy_is_not_a_correction() {
    let mut home = Household::two_way("put k 0").await;
    home.pause_docs(PI).await;
    home.change(DESK, "put photo 1; touch -d 2024-06-01 photo").await;
    home.wait_for_file("docs/photo", "1\n").await;
    home.change(PI, "put photo 1; touch -d 2015-01-01 photo").await;
    for script in ["ln photo ../link; rm ../link", "chmod 600 photo"] {
        home.change(PI, script).await;
        home.meet().await;
        assert_eq!(home.sh(DESK, "date -r photo +%Y"), "2024", "{script}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_mode_or_date_that_was_sent_first_yields_too() {
    for (minor, modes) in [("chmod go-rwx *", "600 600 600"), ("touch -d 2020-07-01 *", "644 644 644")] {
        let mut home = Household::two_way("put deleted 1; put edited 2; put kept 3; put old 4").await;
        home.apart(minor, "rm deleted; put edited 5; mv old renamed").await;
        assert_eq!(home.meet().await, "edited=5 kept=3 renamed=4", "{minor}");
        for machine in [DESK, PI] {
            assert_eq!(home.sh(machine, "echo $(stat -c %a *)"), modes, "{minor}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_deletion_in_a_paused_folder_wins_over_modes_that_have_arrived_meanwhile() {
    let mut home = Household::two_way("put a 0; put b 0; put c 0").await;
    home.change(DESK, "chmod 640 *").await;
    home.sync(PI).await;
    home.pause_docs(PI).await;
    home.change(DESK, "chmod 600 a b; put c 1").await;
    home.change(PI, "rm a; chmod 600 c").await;
    assert_eq!(home.meet().await, "b=0 c=1");
    assert_eq!(home.sh(DESK, "echo $(stat -c %a *)"), "600 600");
}

#[tokio::test(start_paused = true)]
async fn a_corrected_date_yields_to_an_edit_and_to_a_deletion() {
    let mut home = Household::two_way("put a 0; put b 0; put c 0").await;
    home.apart("put a 1; rm b", "touch -d 2020-07-01 a b c").await;
    assert_eq!(home.meet().await, "a=1 c=0");
    assert_eq!(home.sh(DESK, "date -r c +%F"), "2020-07-01");
    assert_ne!(home.sh(PI, "date -r a +%F"), "2020-07-01");
}

#[tokio::test(start_paused = true)]
async fn an_edit_keeps_a_narrower_mode_that_has_not_reached_its_disk() {
    let mut home = Household::two_way("put a 0; put b 0").await;
    home.pause_docs(PI).await;
    home.change(DESK, "chmod 600 a; touch -d 2020-07-01 b").await;
    home.change(PI, "put a 1").await;
    home.apart("chmod 600 b", "touch -d 2021-07-01 b").await;
    assert_eq!(home.meet().await, "a=1 b=0");
    let metadata = |machine| home.sh(machine, "stat -c %a a b | uniq; date -r b +%F");
    assert!(metadata(DESK).starts_with("600\n202"), "{}", metadata(DESK));
    assert_eq!(metadata(PI), metadata(DESK));
}
