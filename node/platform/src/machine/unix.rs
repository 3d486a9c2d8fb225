//! Machine information on Unix, from uname(2), machine-id(5), sysfs and pmset(1).

use std::{
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

/// Returns the host name.
pub fn host_name() -> String {
    let name = rustix::system::uname().nodename().to_string_lossy().trim().to_owned();
    // Strip the domain that macOS appends, because it depends on the current network.
    if cfg!(target_os = "macos") { name.split('.').next().unwrap_or_default().to_owned() } else { name }
}

/// Returns the identifier of this operating system installation, or an empty vector if there is none.
pub fn id() -> io::Result<Vec<u8>> {
    Ok(crate::if_found(fs::read("/etc/machine-id"))?.unwrap_or_default())
}

/// Whether the machine has a battery.
pub fn has_battery() -> bool {
    if cfg!(target_os = "macos") { lists_battery(&mac_power_sources()) } else { linux_batteries().next().is_some() }
}

/// Whether the machine runs on its battery now.
pub fn is_on_battery() -> bool {
    if cfg!(target_os = "macos") {
        return mac_power_sources().starts_with("Now drawing from 'Battery Power'");
    }
    linux_batteries().any(|battery| says(&battery, "status", "Discharging"))
}

/// Returns the system's batteries. Those of peripherals such as a mouse, which Linux lists with the scope `Device`, are
/// skipped.
fn linux_batteries() -> impl Iterator<Item = PathBuf> {
    let supplies = fs::read_dir("/sys/class/power_supply").into_iter().flatten().flatten().map(|entry| entry.path());
    // A board with a charger chip lists a battery even if none is attached.
    let is_built_in = |supply: &Path| !says(supply, "scope", "Device") && !says(supply, "present", "0");
    supplies.filter(move |supply| says(supply, "type", "Battery") && is_built_in(supply))
}

fn says(supply: &Path, file: &str, word: &str) -> bool {
    fs::read_to_string(supply.join(file)).is_ok_and(|text| text.trim() == word)
}

fn mac_power_sources() -> String {
    let sources = Command::new("/usr/bin/pmset").args(["-g", "batt"]).output();
    sources.map(|sources| String::from_utf8_lossy(&sources.stdout).into_owned()).unwrap_or_default()
}

/// Returns whether the output of `pmset` lists an internal battery. It may also list a UPS, which does not make the Mac
/// a laptop.
fn lists_battery(sources: &str) -> bool {
    sources.lines().any(|line| line.trim_start().starts_with("-InternalBattery"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_macbook_has_a_battery_and_a_mac_with_a_ups_has_none() {
        let mains = "Now drawing from 'AC Power'\n";
        assert!(lists_battery(&format!("{mains} -InternalBattery-0 (id=7)\t64%; charging; present: true\n")));
        assert!(!lists_battery(&format!("{mains} -Battery Backup 700 (id=8)\t100%; charged; present: true\n")));
        assert!(!lists_battery(mains));
    }
}
