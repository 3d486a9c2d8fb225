//! Produces the findings about friendships: on the machine that writes the backup, and on the one that keeps it.

use super::{Act, Facts, Finding, FindingKind, Patience, Remedy, date_of};
use crate::{
    calendar::DAY,
    report::{BackupLine, FriendLine, SafetyLevel::Warning},
    settings::units::human_size,
};

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let written =
        facts.status.backups.iter().flat_map(|backup| [keeper_apart(facts, backup), nearly_full(facts, backup)]);
    let kept = facts.friends.iter().flat_map(|friend| [writer_apart(facts, friend), mass_deletion(facts, friend)]);
    written.chain(kept).flatten().collect()
}

/// Reports a separation that has lasted for a day. `connect` gives this side another address.
fn apart(facts: &Facts, kind: FindingKind, name: &str, since: &str, port: u16, connect: Act) -> Option<Finding> {
    if facts.seconds_since(since) < DAY as i64 {
        return None;
    }
    let this = facts.this();
    let other = match kind {
        FindingKind::KeeperApart => format!("the friend who keeps the backup {name}"),
        _ => format!("the friend {name}"),
    };
    let summary = format!("{} has had no connection to {other} since {}", this.name(), date_of(since));
    let finding = Finding::new(kind, Warning, summary)
        .note(format!("This side listens on port {port}. One of the two sides must be reachable from the Internet."))
        .remedy(Act::WakeFriend(this.into(), name.to_owned()))
        .remedy(Remedy::when("If it is online, but has a new address", [connect]));
    // The patience lets a machine that has been switched off reconnect first.
    Some(finding.alarm(Some(this), &format!("{name}/apart"), Patience::RepairDelay))
}

fn keeper_apart(facts: &Facts, BackupLine { name, target, port, apart_since, .. }: &BackupLine) -> Option<Finding> {
    let connect = Act::run(facts.this(), "backup add {} {} --connect=HOST:PORT", &[name, target.as_ref()?]);
    apart(facts, FindingKind::KeeperApart, name, apart_since.as_ref()?, (*port)?, connect)
}

fn writer_apart(facts: &Facts, FriendLine { name, port, apart_since, .. }: &FriendLine) -> Option<Finding> {
    let connect = Act::run(facts.this(), "friend add {} --connect=HOST:PORT", &[name]);
    apart(facts, FindingKind::FriendApart, name, apart_since.as_ref()?, *port, connect)
}

fn nearly_full(facts: &Facts, BackupLine { name, label, quota, .. }: &BackupLine) -> Option<Finding> {
    let quota = quota.filter(|quota| quota.nearly_full)?;
    let this = facts.this();
    let summary = format!(
        "The backup {name} on {label} uses over 80 % of the {} that your friend offers",
        human_size(quota.size)
    );
    let acts = [Act::RaiseFriendsQuota(this.into(), name.clone()), Act::run(this, "backup run {}", &[name])];
    let finding = Finding::new(FindingKind::BackupNearlyFull, Warning, summary).remedy(Remedy::new(acts));
    Some(finding.alarm(Some(this), &format!("{name}/quota"), Patience::Brief))
}

fn mass_deletion(facts: &Facts, FriendLine { name, mass_deletion, .. }: &FriendLine) -> Option<Finding> {
    let this = facts.this();
    let time = format!("{:.0}", mass_deletion.as_ref()?.parse::<jiff::Timestamp>().ok()?);
    let summary =
        format!("By {time}, the friend {name} had deleted a third or more of their backup on {}", this.name());
    let rewind = Act::run(this, "friend rewind {} DATE", &[name]);
    let dismiss = Remedy::when("If they meant to", [Act::run(this, "status --dismiss", &[])]);
    let finding = Finding::new(FindingKind::FriendDeleted, Warning, summary)
        .note("An intruder on their machine may have done it. Nothing is freed until you run `p2p-node status --dismiss`.")
        .remedy(Remedy::when("Ask your friend. If they did not mean to, with a DATE before the deletions", [rewind]))
        .remedy(dismiss.losing("frees the deleted files once they are 30 days old"));
    Some(finding.alarm(Some(this), &format!("{name}/deleted"), Patience::Brief))
}
