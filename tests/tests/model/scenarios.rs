//! Fixed traces for the model test, which ensure that every run covers the scenarios that have lost data in the past.

fn check_scenario(trace: &str) {
    if let Err(report) = super::check(1, super::steps::parse(trace), super::FinalRemoval::Immediate) {
        panic!("\n{report}");
    }
}

macro_rules! scenarios {
    ($($name:ident: $trace:literal,)*) => {$(
        #[test]
        fn $name() {
            check_scenario($trace);
        }
    )*};
}

/// Defines scenarios that take two to six times as long as a typical scenario, and therefore run only in CI's optimised
/// build.
macro_rules! long_scenarios {
    ($($name:ident: $trace:literal,)*) => {
        mod long {$(
            #[test]
            #[ignore = "run by .ci/run"]
            fn $name() {
                super::check_scenario($trace);
            }
        )*}
    };
}

scenarios! {
    restored_machine_does_not_set_restic_back:
        "nas restic-backup; nas image; nas restic-backup; nas put-back; nas restic-look hurried",
    folder_waits_for_the_machines_that_an_old_image_knew:
        "laptop no-capacity; desk save shared/sub/d; pi image; desk holiday x2; pi save shared/b; nas holiday;
         pi put-back; pi save shared/b",
    weeks_without_contact_lose_nothing:
        "laptop light; nas add docs/a; laptop drive-put docs/b; laptop save shared/a; laptop long-absence;
         laptop drive-put docs/c; laptop save shared/a; pi long-absence; pi add-into docs/sub/d; pi rm docs/a",
    drained_machine_goes_on_with_every_front:
        "nas add docs/a; nas drive-put docs/b; nas restic-backup; nas save shared/a; nas image; nas drained;
         nas mount-write docs/c; nas put-back; nas restic-backup; pi save shared/b",
    restored_drive_adds_to_the_real_head:
        "nas add docs/a; nas drive-put docs/b; nas image; nas drive-put docs/c; nas put-back; nas drive-put docs/a",
    restored_add_does_not_hide_another_machine:
        "desk add docs/a; desk image; nas add-into docs/b; desk add docs/c; desk put-back; desk add docs/a",
    write_without_capacity_outlasts_a_weekend:
        "laptop no-capacity; nas add docs/a; laptop drive-put docs/b killed-1000; nas wait-grace",
    offline_writes_of_a_light_machine_outlast_a_weekend:
        "laptop light; nas add docs/a; laptop drive-put docs/b; laptop offline; laptop drive-put docs/c;
         laptop add photos/a; laptop restart; nas wait-grace",
    mount_writes_on_a_light_offline_full_and_restored_machine:
        "laptop light; nas add docs/a; laptop mount-write docs/sub/d; desk mount-write docs/b; laptop image;
         laptop offline; laptop mount-write docs/c killed-1000; nas wait-grace; nas heal; laptop mount-move docs/a;
         laptop fill-disk; laptop mount-write docs/c; laptop put-back; laptop online; laptop mount-delete docs/b",
    mount_and_folder_both_keep_their_save:
        "desk save shared/a; nas mount-edit shared/a; pi mount-edit shared/b",
    add_across_an_absence_is_whole_or_fails:
        "laptop no-capacity; laptop add-slowly docs",
    claims_refuse_other_ways_in:
        "laptop sync docs/a; laptop upload docs; desk add docs/b; desk drive-put docs/c; laptop sync docs/b;
         nas add photos/a; nas drive-put photos/b; pi library-add photos/c; nas add-into photos/c",
    small_folder_is_freed_after_many_versions:
        "nas sync docs/a; nas sync docs/b x18",
    policy_is_inherited_on_other_machines:
        "nas add-with-policy docs/a; desk add docs/a x12; pi add-into docs/b",
    replaced_file_outlasts_further_versions:
        "nas add docs/a; nas add-into docs/a; nas add-into docs/b x12; nas add docs/c x11",
    offline_edit_of_a_freed_name_is_whole:
        "nas add docs/a; nas upload docs x12; pi offline; nas rm-name docs; nas wait-trash; pi add-into docs/b",
    offline_edits_of_different_paths_combine:
        "laptop no-capacity; nas add docs/a; nas add-into docs/c; pi offline; nas rm docs/a; pi add-into docs/b",
    offline_edits_of_one_path_both_stay:
        "laptop no-capacity; nas add docs/a; pi offline; nas add-into docs/a; pi add-into docs/a",
    sync_replaces_lost_copies:
        "laptop no-capacity; laptop sync docs/sub/d; laptop sync docs/a; laptop lose-others; laptop sync-confirm docs",
    safe_covers_the_journal:
        "nas add docs/a; nas drive-put docs/b; nas drive-put docs/c hurried; nas wipe",
    confirmed_folder_becomes_current:
        "nas sync docs/a x3; desk restore docs; nas sync-confirm docs",
    confirmed_folder_replaces_a_head_with_its_own_number:
        "laptop no-capacity; nas add docs/a; desk offline; pi add-into docs/b; desk sync docs/a; nas heal;
         desk sync-confirm docs",
    lost_scratch_folder_is_reported:
        "nas add docs/a; nas scratch docs; desk wipe; nas watch; pi burglary; pi watch",
    stopped_backup_is_reported:
        "laptop light; laptop sync docs/a; laptop sleep; laptop holiday",
    silence_counts_while_its_witness_sleeps:
        "desk sync docs/a; desk holiday",
    light_machines_pin_refills_new_disks:
        "laptop light; nas add photos/a; laptop pin-survives photos; nas watch",
    deleted_file_outlasts_adds_and_a_rename:
        "nas add docs/a; nas add-replace docs/b; nas add docs/b x12; desk rename docs; pi copies docs; nas heal",
    forgotten_version_comes_back_and_a_look_claims_nothing:
        "nas add docs/a x3; nas unforget docs; laptop look docs; nas add docs/b",
    resumed_first_sync_replaces_no_later_add:
        "nas add docs/a; desk sync docs/sub/d killed-8; desk add-with-policy docs/c",
    resumed_first_sync_of_a_new_name_replaces_no_later_add:
        "desk sync docs/sub/d killed-8; desk add-with-policy docs/c",
    folder_replaces_no_add_after_a_removal:
        "nas sync docs/c; nas rm-name docs; nas add docs/b; nas sync docs/a",
    ignored_file_outlasts_other_patterns_and_a_new_data_directory:
        "desk save shared/a; pi join shared; pi ignore shared; desk unignore shared; pi wipe; pi join shared;
         desk ignore shared; nas rm-patterns shared",
    machine_that_cannot_save_a_version_does_not_call_it_safe:
        "laptop no-capacity; nas add docs/a; nas add-replace docs/b; nas fill-disk; pi drive-put docs/c; laptop fill-disk",
    machines_without_their_network_or_space_lose_nothing:
        "nas add docs/a; desk add docs/b; nas lose-network docs/a; pi lose-network docs/b; desk rm-when-full docs/a;
         nas add-with-policy photos/a; pi copies docs; laptop what-if docs; pi wrong-password docs/b",
    offline_edit_stays_beside_a_later_claim:
        "laptop no-capacity; nas add docs/a; nas offline; nas add-into docs/b; pi add-into docs/a; desk mount-write docs/c",
    removal_by_a_restored_machine_leaves_its_forgotten_edit_in_the_trash:
        "nas add docs/a; laptop image hurried; laptop add-into docs/c; laptop put-back; laptop library-remove docs",
    pattern_that_ends_outside_of_a_choice_still_holds_after_it:
        "desk save shared/sub/d; pi ignore shared; pi only shared/sub/d; nas rm-patterns shared; pi join shared",
    only_copies_outlast_a_lost_index_while_the_others_are_off:
        "laptop light; laptop one-copy x4; laptop kill; desk kill; pi kill; nas lose-index; nas neglect; nas follow-advice",
    busy_files_are_stored_and_advice_replaces_two_lost_machines:
        "nas add docs/a; desk busy-folder; desk busy-two-way; desk busy-drive; nas gone; pi gone; desk neglect;
         desk follow-advice",
    versions_that_an_offline_add_had_to_keep_go_without_another_add:
        "nas add docs/a; desk image; desk put-back; desk discard-file; desk neglect; desk follow-advice",
    advice_ends_the_problem_that_a_lost_laptop_had_reported:
        "laptop no-capacity; nas add docs/a x3; nas unforget docs; laptop gone; nas neglect; nas follow-advice",
    folders_of_several_writers_move_to_a_new_network:
        "nas add docs/a; desk add-into docs/b; pi rm docs/a; desk add photos/a; pi rm-name photos; nas new-network;
         pi add-into docs/c; desk restore photos",
    one_way_folder_goes_on_in_a_new_network:
        "desk sync docs/a; desk sync docs/b; nas new-network; desk sync docs/c; desk follow-advice",
    two_way_folder_goes_on_in_a_new_network:
        "desk save shared/a; pi join shared; pi save shared/b; desk new-network; desk join shared; pi join shared;
         pi edit shared/a; desk delete shared/b",
    advice_parts_two_one_way_folders_of_one_name:
        "nas add docs/a; nas offline; nas sync docs/b; desk sync docs/c; desk follow-advice",
    trash_that_waits_for_an_absent_writer_is_reported:
        "desk discard; desk kill; nas expect-freeing",
    advice_frees_the_trash_of_a_light_machine_that_is_gone:
        "laptop light; nas add docs/a; laptop discard; laptop gone; nas expect-freeing; nas follow-advice;
         nas expect-freed",
    drain_leaves_no_file_on_a_bad_sector_alone:
        "nas add docs/a; desk add-into docs/b; nas drain-others docs",
    ignored_file_outlasts_the_record_of_its_folder:
        "desk save shared/a; pi join shared; pi ignore shared; pi ignore shared; desk unignore shared; \
         pi git-clean shared",
    link_opens_no_successor: "laptop light; laptop successor; nas successor",
    moved_folder_keeps_its_patterns: "laptop light; laptop relocate; nas relocate",
    patterns_outlast_an_interrupted_first_upload: "laptop light; laptop interrupt-first; nas interrupt-first",
    patterns_outlast_a_failed_first_sync: "laptop light; laptop fail-first; nas fail-first",
    copies_and_restores_send_no_excluded_file: "laptop light; laptop copy-hidden; nas set-back",
    restored_parent_is_private: "laptop light; laptop private-parent; pi private-parent",
    rclone_loses_no_file_or_log: "laptop light; laptop failed-put; nas move-log",
    waiting_file_follows_its_parent: "nas rename-waiting",
    backup_gives_what_the_network_has_missed: "nas backup-ahead",
    crash_spoils_no_stored_repository: "laptop light; laptop git-crash; nas git-crash",
    journal_undoes_no_commit: "laptop light; laptop open-journal; nas open-journal",
    open_database_takes_no_foreign_log: "laptop light; laptop open-database; nas open-database",
    refused_device_is_reported: "laptop light; laptop refused-device; nas refused-device",
    sync_says_that_no_other_machine_has_it: "laptop light; laptop sync-alone; nas sync-alone",
    upload_is_not_safe: "nas add docs/a; laptop slow-upload",
    wiped_machine_that_is_cut_off_claims_no_safety:
        "nas add docs/a; laptop wipe hurried; laptop offline; laptop what-if docs; laptop watch; laptop add docs/b",
    newcomer_lists_all_names: "nas add docs/a; desk add photos/a; nas newcomer",
    ended_login_outlasts_a_restore: "nas old-login",
    first_sync_removes_no_upload: "nas sync-on-upload",
    save_that_a_lock_out_has_missed_is_named: "nas missed-save",
    restore_undoes_the_last_removal:
        "nas add docs/a; nas rm-name docs; desk add docs/b; pi rm-name docs; nas restore docs",
}

long_scenarios! {
    archive_that_was_put_back_catches_up_before_the_fire:
        "pi archive; nas add docs/a; pi image; desk restic-backup; laptop sync photos/a; nas drive-put docs/b;
         pi put-back; nas add-into docs/c; nas heal; pi fire",
    backup_of_a_light_or_restored_machine_brings_a_name_back:
        "laptop light; nas add docs/a; desk add-into docs/sub/d; laptop from-outside docs; pi add-into docs/b; pi image;
         nas add-with-policy photos/a; pi put-back; nas heal; pi from-outside photos; desk add-into photos/c",
    backup_outlasts_a_move_and_misses_its_snapshots: "laptop light; laptop file-away; nas lose-snapshot",
    archive_has_what_a_forget_drops: "pi archive; pi late-forget",
    new_disk_keeps_the_history:
        "nas add-with-policy docs/a x13; nas wipe; nas drive-put docs/b hurried; nas wait-day",
    newcomer_that_is_cut_off_says_so: "nas broken-join",
    no_film_and_no_full_store_holds_a_two_way_folder_up:
        "desk save shared/sub/d; pi join shared; desk overtake shared/a; pi never-quiet shared; pi does-not-fit shared",
    forgotten_machine_returns_and_is_put_back:
        "desk add docs/a; desk sync photos/a; desk save shared/a; nas add-into docs/b x12; desk image; desk forgotten;
         desk add-into docs/c; desk sync photos/b; desk put-back; desk save shared/b",
    synced_versions_stay_for_a_day:
        "nas sync docs/a x14; nas wait-trash",
    forgetting_leaves_the_heads_whole:
        "nas add docs/a; desk add-into docs/b; pi offline; pi add-into docs/c; nas restore-path docs/a; desk rm docs/a;
         nas forget docs; pi online; desk wait-trash; desk add-into docs/a",
    ignored_file_outlasts_a_vanished_pattern_file_and_a_renamed_parent:
        "desk save shared/a; pi join shared; pi ignore shared; pi ignore shared; desk ignore shared; desk ignore shared;
         pi rm-patterns shared; pi restart; pi ignore shared; desk rm-patterns shared",
    stash_sends_no_excluded_file: "laptop light; laptop git-stash; nas git-stash",
    groups_stay_whole_through_a_copied_folder_and_a_choice:
        "desk save shared/sub/d; pi offline; pi push shared; pi database shared; desk push shared; desk commit shared;
         desk database shared; laptop copy-folder shared; desk only shared/sub/d; desk commit shared; laptop commit shared",
    new_machines_that_have_nothing_are_not_safe:
        "laptop no-capacity; nas add docs/a; nas upload docs x12; laptop lose-others; nas watch; nas wait-grace",
}
