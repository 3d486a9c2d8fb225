//! Machine information on Windows, from the system information API and the registry.

#![allow(unsafe_code)]

use std::io;

use windows_registry::LOCAL_MACHINE;
use windows_sys::Win32::System::{
    Power::{GetSystemPowerStatus, SYSTEM_POWER_STATUS},
    SystemInformation::{ComputerNameDnsHostname, GetComputerNameExW},
};

/// Returns the host name; empty if unavailable.
pub fn host_name() -> String {
    let mut name = [0; 256];
    let mut length = name.len() as u32;
    // SAFETY: the buffer has `length` units.
    let is_known = unsafe { GetComputerNameExW(ComputerNameDnsHostname, name.as_mut_ptr(), &mut length) } != 0;
    if is_known { String::from_utf16_lossy(&name[..length as usize]) } else { String::new() }
}

/// Returns the identifier of this operating system installation, or an empty vector if there is none.
pub fn id() -> io::Result<Vec<u8>> {
    let id = LOCAL_MACHINE.open(r"SOFTWARE\Microsoft\Cryptography").and_then(|key| key.get_string("MachineGuid"));
    Ok(id.unwrap_or_default().into_bytes())
}

/// Whether the machine has a battery.
pub fn has_battery() -> bool {
    /// The `BatteryFlag` bit for "no battery". It is also set in the value for "unknown".
    const NO_BATTERY: u8 = 128;
    power_status().is_some_and(|status| status.BatteryFlag & NO_BATTERY == 0)
}

/// Whether the machine runs on its battery now.
pub fn is_on_battery() -> bool {
    const UNPLUGGED: u8 = 0;
    power_status().is_some_and(|status| status.ACLineStatus == UNPLUGGED)
}

fn power_status() -> Option<SYSTEM_POWER_STATUS> {
    let mut status = SYSTEM_POWER_STATUS::default();
    // SAFETY: the call fills in the structure.
    let is_known = unsafe { GetSystemPowerStatus(&mut status) } != 0;
    is_known.then_some(status)
}
