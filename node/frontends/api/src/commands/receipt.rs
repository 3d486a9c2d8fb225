//! Turns the receipt of a commit into messages for the user: which copies are missing, and how the new version relates
//! to other versions of the name.

use p2p_node_daemon::{
    health::unsaved_lines,
    messages::machines,
    report::{AddOptions, Changed, display_name},
};
use p2p_node_platform::shell::command;
use p2p_node_vfs::{Confirmation, Fs, Receipt, ReplicationReport, VersionRemark};
use p2p_protocol::catalogue::ContentKind;

/// Maximum number of removed paths that a note lists, so that the note fits on two lines.
const MAX_NAMED_PATHS: usize = 3;

/// Builds the result of a commit that has waited for the copies that `options` request.
pub(super) fn changed(fs: &Fs, receipt: &Receipt, options: &AddOptions) -> Changed {
    let version = &receipt.publication;
    let assess = |report: &ReplicationReport| {
        // With an explicit `--replicas` or `--wait`, the full number of copies is required, even in a two-machine
        // network where two copies normally suffice.
        let is_explicit = options.replicas.is_some() || options.wait.is_some();
        let wanted =
            if is_explicit { version.replicas } else { fs.pair_policy().required(version.replicas, report.seen) };
        assess_copies(report, &fs.names().describe_failures(&report.failures), wanted.min(report.quorum), options)
    };
    let (mut warnings, mut short) = receipt.report.as_ref().map(assess).unwrap_or_default();
    // With `--local` or `--wait 1`, the user has asked not to wait for a second machine.
    let needs_second = !options.local && options.wait != Some(1);
    let unsaved = receipt.saved.as_ref().filter(|_| needs_second).and_then(|state| unsaved_lines(state).pop());
    if unsaved.is_some() {
        // Drop the warnings about copies, which would misleadingly say that more machines have yet to join.
        warnings.clear();
    }
    if let Some((confirmed, expected)) = &receipt.confirmation {
        short =
            short.or_else(|| shortfall_error(confirmed, &fs.names().describe_failures(&confirmed.failures), *expected));
        warnings.extend(quorum_warning(confirmed, fs.names().away().len()));
    }
    let short = short.or(unsaved);
    let name = display_name(version);
    let own = || fs.names().exact_reference(version);
    warnings.extend(receipt.remarks.iter().filter_map(|remark| {
        Some(match remark {
            VersionRemark::Yields(current) => format!(
                "{name} still points to {}, which has changes that this copy lacks. This copy is kept as {}. To make \
                 it the current version, add it with --replace.",
                fs.names().exact_reference(current),
                own()
            ),
            VersionRemark::Conflict(other) => format!(
                "{name} has a conflict. This change is only in {}, which lacks the changes made in {}.",
                own(),
                fs.names().exact_reference(other)
            ),
            VersionRemark::Ambiguous(why) => why.clone(),
            VersionRemark::Incomplete(why) => format!("Some earlier files of {name} have no copy yet: {why}."),
            VersionRemark::HistoryStays(old) => {
                format!("Earlier versions are not moved: they go to the trash as {old}.")
            }
            VersionRemark::FormerNameStays(old) => format!(
                "Some versions of {name} from before it was renamed stay in the trash as {old}, until their trash \
                 period ends."
            ),
            VersionRemark::Unsealed => format!(
                "This version of {name} is not encrypted. To encrypt it and allow edits again, get it and add it with \
                 --name."
            ),
            VersionRemark::FolderStays(folder) => {
                let above =
                    folder.as_deref().filter(|folder| folder.ends_with(&name)).and_then(std::path::Path::parent);
                let reference = fs.names().numbered_reference(version);
                let get = match above {
                    Some(above) => command("get {} {} --force", &[&reference, &above.to_string_lossy()]),
                    None => command("get {} NEW_FOLDER", &[&reference]),
                };
                format!(
                    "The synced folder is unchanged, because sync goes one way. To get these files onto the disk: {get}"
                )
            }
            VersionRemark::Namesake(_) | VersionRemark::Replaces(_) | VersionRemark::MixedIn(_) => return None,
        })
    }));
    Changed::of(version, warnings, short)
}

/// Like [`changed`], for a command without options about copies.
pub fn plain(fs: &Fs, receipt: &Receipt) -> Changed {
    changed(fs, receipt, &AddOptions::default())
}

/// Returns notes for a whole-tree add that created a second, unrelated folder with the same name, or that replaced or
/// was merged with a version that the local folder never had.
pub fn notes(fs: &Fs, receipt: &Receipt) -> Vec<String> {
    let name = display_name(&receipt.publication);
    let note = |remark: &VersionRemark| match remark {
        VersionRemark::Namesake(other) => {
            let [other, own] =
                [&**other, &receipt.publication].map(|of| fs.names().machine_in_reference(&of.publisher));
            Some(format!(
                "{other}/{name} also exists, so this one is {own}/{name}; use --replace to make them one folder"
            ))
        }
        VersionRemark::Replaces(replaced) => {
            let restore = command("restore {}", &[&fs.names().exact_reference(replaced)]);
            Some(format!(
                "this undoes changes made to {name} elsewhere, such as uploads; to get them back, run `{restore}`"
            ))
        }
        VersionRemark::MixedIn(before) => {
            let restore = command("restore {}", &[&fs.names().exact_reference(before)]);
            Some(format!(
                "{name} is synced in both directions, and this folder did not come from it. The folder's files were \
                 added to {name} on every machine, as conflict copies where they differ; to undo this, run `{restore}`"
            ))
        }
        _ => None,
    };
    receipt.remarks.iter().filter_map(note).collect()
}

/// Returns a note that lists the files that were in the replaced version but are missing from the newly added tree, if
/// there are any.
pub(super) async fn removal_note(fs: &Fs, receipt: &Receipt) -> Option<String> {
    let new = &receipt.publication;
    // `before` is the version that the local folder last had, and lacks any files that were uploaded since. Prefer the
    // version that was actually replaced.
    let mut old = receipt.before.as_ref();
    for remark in &receipt.remarks {
        if let VersionRemark::Replaces(replaced) = remark {
            old = Some(replaced);
        }
    }
    let old = old.filter(|old| old.root != new.root && old.kind != ContentKind::File)?;
    // The add has already succeeded, so an unreadable earlier version only suppresses the note.
    let deleted = fs.history().count_deleted(old, new).await.ok()?;
    let files = match deleted.iter().map(|(_, files)| files).sum::<u64>() {
        0 => return None,
        1 => "1 file".to_owned(),
        count => format!("{count} files"),
    };
    let mut paths = Vec::from_iter(deleted.iter().take(MAX_NAMED_PATHS).map(|(path, _)| path.join("/"))).join(", ");
    if deleted.len() > MAX_NAMED_PATHS {
        paths += " and more";
    }
    let name = display_name(new);
    let [list, add] = ["ls --removed {}", "add --into={} PATH"].map(|pattern| command(pattern, &[name.as_ref()]));
    Some(format!(
        "this version removes {files} from {name}: {paths}; see `{list}`. `{add}` adds files and removes none"
    ))
}

/// Returns a warning if too few peers have acknowledged the version to guarantee that a `--fresh` read finds it. `away`
/// is the number of offline peers.
fn quorum_warning(confirmed: &Confirmation, away: usize) -> Option<String> {
    let cause = match away {
        _ if confirmed.missing_acks == 0 => return None,
        0 => "Some machines will learn of this version later.".to_owned(),
        1 => "1 machine is offline and will learn of this version when it reconnects.".to_owned(),
        _ => format!("{away} machines are offline and will learn of this version when they reconnect."),
    };
    Some(format!("{cause} Until then, --fresh on another machine may miss it."))
}

fn shortfall_error(confirmed: &Confirmation, details: &str, expected: u8) -> Option<String> {
    let Confirmation { copies, .. } = confirmed;
    if *copies >= expected {
        return None;
    }
    Some(format!(
        "only {copies} of {expected} machines confirmed the change{details}; the others will \
         receive it later"
    ))
}

/// Returns warnings about the copies, and the error for exit code 5, if any. `reasons` names the machines that did not
/// take a copy.
fn assess_copies(
    report: &ReplicationReport,
    reasons: &str,
    wanted: u8,
    options: &AddOptions,
) -> (Vec<String>, Option<String>) {
    if options.local {
        return (Vec::new(), None);
    }
    let required = options.wait.unwrap_or(wanted);
    let available = u8::try_from(report.seen).unwrap_or(u8::MAX);
    let min = report.min;
    if options.wait.is_some_and(|wait| wait > available) {
        let short = format!(
            "--wait {required} asks for more copies than there are machines ({available}): {min} of \
             {required} were confirmed{reasons}"
        );
        return (Vec::new(), Some(short));
    }
    if options.wait.is_some_and(|wait| wait > wanted) {
        // Copies beyond the replica count would not be kept, so they do not count.
        let short = format!(
            "--wait {required} asks for more copies than are kept ({wanted}; use --replicas {required}): {min} of \
             {required} were confirmed{reasons}"
        );
        return (Vec::new(), Some(short));
    }
    if min == 0 && required > 0 && report.failures.is_empty() {
        let waiting =
            "no machine that stores copies is reachable, so the data stays on this machine until one is back online";
        return if available > 0 { (Vec::new(), Some(waiting.into())) } else { (vec![waiting.into()], None) };
    }
    if min < required.min(available) {
        let short =
            format!("only {min} of {required} copies were confirmed: some machines did not accept their copy{reasons}");
        return (Vec::new(), Some(short));
    }
    if min < wanted && options.wait.is_none() {
        return (vec![too_few_machines(min, wanted)], None);
    }
    (Vec::new(), None)
}

/// Returns the warning for a network that has fewer machines than `wanted` copies.
fn too_few_machines(copies: u8, wanted: u8) -> String {
    let rest = match (wanted - copies, wanted) {
        (1, 2) => "The second copy will be made when a second machine joins.".to_owned(),
        (1, 3) => "The third copy will be made when a third machine joins.".to_owned(),
        (1, _) => "The last copy will be made when another machine joins.".to_owned(),
        (missing, _) => format!("The other {missing} copies will be made when more machines join."),
    };
    format!("Kept on {}. {rest}", machines(copies.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(min: u8, seen: usize) -> ReplicationReport {
        ReplicationReport {
            min,
            seen,
            quorum: 3,
            bytes_for_sites: 0,
            failures: Vec::new(),
            met_full_peer: false,
            is_here: true,
        }
    }

    #[test]
    fn fewer_peers_than_copies_is_a_warning() {
        let (warnings, short) = assess_copies(&report(1, 1), "", 3, &AddOptions::default());
        assert_eq!((warnings.len(), short), (1, None));
        assert_eq!(warnings, ["Kept on 1 machine. The other 2 copies will be made when more machines join."]);
    }

    #[test]
    fn a_peer_that_did_not_take_its_copy_is_exit_code_5() {
        let away = " (laptop: no room)";
        let (warnings, short) = assess_copies(&report(2, 3), away, 3, &AddOptions::default());
        assert!(warnings.is_empty());
        assert!(short.is_some_and(|short| short.contains(away)), "the message names the machine");
        let enough = assess_copies(&report(3, 5), "", 3, &AddOptions::default());
        assert_eq!(enough, (Vec::new(), None));
    }

    #[test]
    fn wait_sets_the_required_number_of_copies() {
        let waiting = |wait| AddOptions { wait: Some(wait), ..AddOptions::default() };
        assert!(assess_copies(&report(2, 2), "", 3, &waiting(4)).1.is_some(), "more than there are");
        assert_eq!(
            assess_copies(&report(2, 5), "", 3, &waiting(2)),
            (Vec::new(), None),
            "the rest goes on in the background"
        );
        assert!(assess_copies(&report(1, 5), "", 3, &waiting(2)).1.is_some(), "fewer than asked");
        let short = assess_copies(&report(3, 5), "", 3, &waiting(4)).1.expect("only three copies are made");
        assert!(short.contains("--replicas 4") && !short.contains("did not accept"), "{short}");
        let short = assess_copies(&report(3, 5), "", 3, &waiting(9)).1.expect("there are five");
        assert!(short.contains("machines (5)"), "{short}");
    }

    #[test]
    fn unconfirmed_changes_are_reported() {
        let confirmed = |copies| Confirmation { copies, ..Confirmation::default() };
        assert_eq!((shortfall_error(&confirmed(3), "", 3), shortfall_error(&confirmed(0), "", 0)), (None, None));
        let message = shortfall_error(&confirmed(1), " (nas: no room)", 3).expect("two are missing");
        assert!(message.contains("1 of 3") && message.contains("nas: no room"), "{message}");
        assert_eq!(quorum_warning(&confirmed(1), 1), None);
        let warning = quorum_warning(&Confirmation { missing_acks: 2, ..confirmed(3) }, 3).expect("two are missing");
        assert!(warning.contains("3 machines are offline"), "{warning}");
    }
}
