//! Produces the findings about devices that have stopped syncing or whose uploads are refused, and about an HTTPS
//! certificate that devices will reject. The apps on such devices usually fail silently.

use super::{Act, Facts, Finding, FindingKind, Patience, Remedy, obstacles::make_space};
use crate::{
    https::CertificateFault,
    report::{LoginLine, SafetyLevel::Warning},
    settings::units::human_duration,
};

pub(crate) struct DeviceFacts {
    pub(crate) login: LoginLine,
    /// Set once the device's writes have been refused for a day.
    pub(crate) shortage: Option<DeviceShortage>,
    /// A folder that the device is limited to and that is now in the trash.
    pub(crate) removed: Option<String>,
    pub(crate) claimed: Option<ClaimedName>,
    /// A name outside the login's scope, which the device has been trying to write to for over a day.
    pub(crate) outside: Option<String>,
}

/// A name that a device writes to, but that another writer has claimed.
pub(crate) struct ClaimedName {
    pub(crate) name: String,
    pub(crate) machine: String,
    pub(crate) is_by_drive: bool,
}

#[derive(Clone, Copy)]
pub(crate) enum DeviceShortage {
    Quota,
    Space,
}

pub(super) fn findings(facts: &Facts) -> Vec<Finding> {
    let of_devices = facts.devices.iter().flat_map(|device| {
        [
            silence(facts, &device.login),
            refusals(facts, device),
            removal(facts, device),
            claim(facts, device),
            wrong_target(facts, device),
        ]
    });
    of_devices.chain([certificate(facts)]).flatten().collect()
}

fn end_login(facts: &Facts, login: &LoginLine, condition: &str) -> Remedy {
    Remedy::when(condition, [Act::run(facts.this(), "web --end-login={}", &[&login.id])])
}

fn silence(facts: &Facts, login: &LoginLine) -> Option<Finding> {
    let silent = u64::try_from(facts.seconds_since(&login.last_seen)).ok()?;
    let allowed = human_duration(login.scope.warn_after.filter(|allowed| silent >= *allowed)? as f64);
    let summary = format!("{} has not contacted {} for over {allowed}", login.label, facts.this().name());
    let finding = Finding::new(FindingKind::DeviceSilent, Warning, summary)
        .remedy(Act::OpenApp(login.label.clone()))
        .remedy(end_login(facts, login, "If it is no longer in use"));
    // Delay the alert, because the device may seem silent only because this machine was off.
    Some(finding.alarm(Some(facts.this()), &login.id, Patience::RepairDelay))
}

fn refusals(facts: &Facts, DeviceFacts { login, shortage, .. }: &DeviceFacts) -> Option<Finding> {
    let this = facts.this();
    let refused = |why: &str| {
        let summary =
            format!("{} has been refusing files from {} for over a day, because {why}", this.name(), login.label);
        Finding::new(FindingKind::DeviceRefused, Warning, summary).note(
            "Until this is fixed, a file that the device both renamed and changed is only in the trash, under its \
             old name.",
        )
    };
    let finding = match (*shortage)? {
        DeviceShortage::Space => refused("the store is nearly full").remedy(Remedy::new(make_space(&[this]))),
        DeviceShortage::Quota => refused("they exceed the device's quota").remedy(end_login(
            facts,
            login,
            "Once the device has a new password with a higher --quota",
        )),
    };
    Some(finding.alarm(Some(this), &format!("{}/room", login.id), Patience::Brief))
}

fn removal(facts: &Facts, DeviceFacts { login, removed, .. }: &DeviceFacts) -> Option<Finding> {
    let name = removed.as_ref()?;
    let has_ended = login.scope.grants.iter().any(|grant| grant.has_name(name) && grant.has_ended());
    let cause =
        if has_ended { "is no longer the folder that its login was made for" } else { "was removed or renamed" };
    let summary = format!("{} cannot sync {name}, which {cause}", login.label);
    let mut finding = Finding::new(FindingKind::DeviceRefused, Warning, summary);
    if !has_ended {
        finding =
            finding.remedy(Remedy::when("If that was a mistake", [Act::run(facts.this(), "restore {}", &[name])]));
    }
    let finding =
        finding.remedy(end_login(facts, login, "Once the device has a new password for the folders that it needs"));
    Some(finding.alarm(Some(facts.this()), &format!("{}/name", login.id), Patience::RepairDelay))
}

fn claim(facts: &Facts, DeviceFacts { login, claimed, .. }: &DeviceFacts) -> Option<Finding> {
    let ClaimedName { name, machine, is_by_drive } = claimed.as_ref()?;
    let summary = format!("{} cannot send files to {name}, because only {machine} can write to it", login.label);
    let mut finding = Finding::new(FindingKind::DeviceRefused, Warning, summary)
        .note("All machines and devices can write to a two-way folder.");
    if *is_by_drive {
        let release = Act::run(facts.this(), "release {}", &[name]);
        finding = finding.remedy(Remedy::when(format!("If the drive on {machine} no longer writes to it"), [release]));
    }
    let finding = finding.remedy(end_login(
        facts,
        login,
        "Once the device has a new password for another folder or with --read-only",
    ));
    Some(finding.alarm(Some(facts.this()), &format!("{}/claim", login.id), Patience::Day))
}

fn wrong_target(facts: &Facts, DeviceFacts { login, outside, .. }: &DeviceFacts) -> Option<Finding> {
    let allowed = crate::messages::listed(login.scope.only.clone());
    let summary = format!(
        "{} cannot send files to {}, because its login is limited to {allowed}",
        login.label,
        outside.as_ref()?
    );
    let finding = Finding::new(FindingKind::DeviceRefused, Warning, summary)
        .note(
            "If you choose another target in the device's app, this warning clears a week after the last refused \
             upload.",
        )
        .remedy(end_login(facts, login, "Once the device has a new password for the folders that it needs"));
    Some(finding.alarm(Some(facts.this()), &format!("{}/target", login.id), Patience::Brief))
}

fn certificate(facts: &Facts) -> Option<Finding> {
    let CertificateFault { why, is_own } = facts.certificate.as_ref()?;
    let this = facts.this();
    let remedy = if *is_own {
        Remedy::from(Act::run(this, "web --new-certificate", &[])).losing("each device must then accept")
    } else {
        Act::RenewCertificate(this.into()).into()
    };
    let summary = format!("HTTPS on {} needs attention: {why}", this.name());
    // Delay the alert, because a renewal tool writes the certificate and the key one after the other, so they briefly
    // do not match.
    let patience = Patience::RepairDelay;
    Some(Finding::new(FindingKind::CertificateUnfit, Warning, summary).remedy(remedy).alarm(
        Some(this),
        "https",
        patience,
    ))
}
