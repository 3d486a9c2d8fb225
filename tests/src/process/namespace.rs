//! An emulated LAN: network namespaces joined by veth pairs to a bridge in its own namespace.
//!
//! libp2p's mDNS ignores the loopback interface, so testing discovery needs real interfaces. Needs root and `ip`
//! (iproute2), which [`skip_reason`] checks.

use std::{
    ffi::OsString,
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
};

use libtest_mimic::{Completion, Failed, Trial};

use super::{DaemonOptions, reaper};

/// The IP version of the machines on a [`Lan`]. IPv6 also assigns link-local addresses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IpVersion {
    /// 10.94.0.x/24; IPv6 is switched off.
    V4,
    /// fd94::x/64; no IPv4 at all.
    V6,
}

/// Creates a test that is ignored, with the reason, if network namespaces are unavailable.
pub fn trial(name: &str, body: impl FnOnce() + Send + 'static) -> Trial {
    Trial::ignorable_test(name, move || -> Result<Completion, Failed> {
        if let Some(reason) = skip_reason() {
            return Ok(Completion::ignored_with(reason));
        }
        body();
        Ok(Completion::Completed)
    })
}

/// Returns the reason why network namespaces are unavailable, if they are.
pub fn skip_reason() -> Option<String> {
    let name = unique_name("probe");
    if let Err(reason) = try_ip(&["netns", "add", &name]) {
        return Some(format!("network namespaces need root and iproute2: {reason}"));
    }
    let veth = try_ip(&["-n", &name, "link", "add", "probe0", "type", "bridge"]);
    let deleted = try_ip(&["netns", "del", &name]);
    veth.and(deleted).err().map(|reason| format!("this kernel has no bridge in a namespace: {reason}"))
}

/// Network namespaces on one bridge, deleted on drop.
#[derive(Debug)]
pub struct Lan {
    bridge: String,
    machines: Vec<String>,
}

impl Lan {
    /// Creates a LAN of `count` machines with multicast enabled.
    ///
    /// # Panics
    /// If `ip` fails.
    #[track_caller]
    pub fn new(count: usize, ip_version: IpVersion) -> Self {
        let mut lan = Self { bridge: unique_name("bridge"), machines: Vec::new() };
        let bridge = lan.bridge.clone();
        add_namespace(&bridge);
        // Snooping would block multicast until listeners report, and this LAN has no querier.
        run_ip(&["-n", &bridge, "link", "add", "br0", "type", "bridge", "mcast_snooping", "0"]);
        run_ip(&["-n", &bridge, "link", "set", "br0", "up"]);
        for index in 0..count {
            let machine = unique_name("machine");
            add_namespace(&machine);
            lan.machines.push(machine.clone());
            let port = port(index);
            run_ip(&["-n", &bridge, "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &machine]);
            run_ip(&["-n", &bridge, "link", "set", &port, "master", "br0"]);
            run_ip(&["-n", &bridge, "link", "set", &port, "up"]);
            run_ip(&["-n", &machine, "link", "set", "lo", "up"]);
            let host = index + 1;
            match ip_version {
                IpVersion::V4 => {
                    run_ip(&[
                        "netns",
                        "exec",
                        &machine,
                        "sh",
                        "-c",
                        "echo 1 > /proc/sys/net/ipv6/conf/all/disable_ipv6",
                    ]);
                    run_ip(&["-n", &machine, "address", "add", &format!("10.94.0.{host}/24"), "dev", "eth0"]);
                    run_ip(&["-n", &machine, "link", "set", "eth0", "up"]);
                    run_ip(&["-n", &machine, "route", "add", "224.0.0.0/4", "dev", "eth0"]);
                }
                IpVersion::V6 => {
                    run_ip(&["-n", &machine, "link", "set", "eth0", "up"]);
                    run_ip(&["-n", &machine, "address", "add", &format!("fd94::{host}/64"), "dev", "eth0", "nodad"]);
                }
            }
        }
        lan
    }

    /// Adds or removes an address on a machine's device. `change` is `add` or `delete`.
    #[track_caller]
    pub fn change_address(&self, index: usize, change: &str, address: &str, device: &str) {
        run_ip(&["-n", &self.machines[index], "address", change, address, "dev", device]);
    }

    /// Adds 200 interfaces (100 veth pairs) with an IPv4 address each to a machine, as on a host with many containers.
    #[track_caller]
    pub fn add_many_interfaces(&self, index: usize) {
        let machine = &self.machines[index];
        for pair in 1..=100 {
            let (end, other) = (format!("cable{pair}"), format!("inner{pair}"));
            run_ip(&["-n", machine, "link", "add", &end, "type", "veth", "peer", "name", &other]);
            for (end, network) in [(end, 95), (other, 98)] {
                self.change_address(index, "add", &format!("10.{network}.{pair}.1/24"), &end);
                run_ip(&["-n", machine, "link", "set", &end, "up"]);
            }
        }
    }

    /// Adds `count` machines on a private bridge of machine `host`, like containers. Returns the index of the first.
    #[track_caller]
    pub fn add_containers(&mut self, host: usize, count: usize) -> usize {
        let (first, host) = (self.machines.len(), self.machines[host].clone());
        run_ip(&["-n", &host, "link", "add", "inside", "type", "bridge", "mcast_snooping", "0"]);
        run_ip(&["-n", &host, "address", "add", "10.96.0.1/24", "dev", "inside"]);
        run_ip(&["-n", &host, "link", "set", "inside", "up"]);
        for index in first..first + count {
            let (machine, port) = (unique_name("container"), port(index));
            add_namespace(&machine);
            self.machines.push(machine.clone());
            run_ip(&["-n", &host, "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &machine]);
            run_ip(&["-n", &host, "link", "set", &port, "master", "inside"]);
            run_ip(&["-n", &host, "link", "set", &port, "up"]);
            run_ip(&["-n", &machine, "address", "add", &format!("10.96.0.{}/24", index + 2), "dev", "eth0"]);
            ["lo", "eth0"].iter().for_each(|device| run_ip(&["-n", &machine, "link", "set", device, "up"]));
            run_ip(&["-n", &machine, "route", "add", "default", "via", "10.96.0.1"]);
        }
        first
    }

    /// Makes a daemon run in the namespace of machine `index`.
    #[must_use]
    pub fn on(&self, index: usize, options: DaemonOptions) -> DaemonOptions {
        options.prefix(["ip", "netns", "exec", &self.machines[index]].map(OsString::from))
    }

    /// Returns the `nsenter` argument for the namespace of machine `index`.
    pub fn namespace(&self, index: usize) -> OsString {
        format!("--net=/run/netns/{}", self.machines[index]).into()
    }

    /// Returns the total bytes, including headers, that a machine has sent on `device` (`lo`, `eth0`).
    ///
    /// # Panics
    /// If the kernel does not list the device.
    #[track_caller]
    pub fn sent_bytes(&self, index: usize, device: &str) -> u64 {
        sent_bytes_in(&self.machines[index], device)
    }

    /// Limits a machine's download rate to a value such as `8mbit`, with a queue like that of a home router. Needs
    /// `tc`.
    ///
    /// # Panics
    /// If the kernel has no token bucket filter.
    #[track_caller]
    pub fn limit(&self, index: usize, rate: &str) {
        let device = ["netns", "exec", &self.bridge, "tc", "qdisc", "replace", "dev", &port(index)];
        run_ip(&[&device[..], &["root", "tbf", "rate", rate, "burst", "32k", "latency", "100ms"]].concat());
    }

    /// Like [`limit`](Self::limit), but limits the machine's upload rate.
    #[track_caller]
    pub fn limit_upload(&self, index: usize, rate: &str) {
        let device = ["netns", "exec", &self.machines[index], "tc", "qdisc", "replace", "dev", "eth0"];
        run_ip(&[&device[..], &["root", "tbf", "rate", rate, "burst", "32k", "latency", "100ms"]].concat());
    }

    /// Connects two machines by a direct link. The interface is called `device` on both, and `ends` gives each
    /// machine's index and address.
    #[track_caller]
    pub fn add_cable(&self, device: &str, ends: [(usize, &str); 2]) {
        let [one, other] = ends.map(|(index, _)| &*self.machines[index]);
        run_ip(&["-n", one, "link", "add", device, "type", "veth", "peer", "name", device, "netns", other]);
        for (index, address) in ends {
            self.change_address(index, "add", address, device);
            run_ip(&["-n", &self.machines[index], "link", "set", device, "up"]);
        }
    }

    /// Returns the bytes, including headers, that the bridge has passed on to a machine.
    #[track_caller]
    pub fn received_bytes(&self, index: usize) -> u64 {
        sent_bytes_in(&self.bridge, &port(index))
    }

    /// Disconnects a machine by taking its bridge port down. The machine keeps its addresses.
    #[track_caller]
    pub fn unplug(&self, index: usize) {
        run_ip(&["-n", &self.bridge, "link", "set", &port(index), "down"]);
    }

    /// Reconnects an unplugged machine.
    #[track_caller]
    pub fn plug_in(&self, index: usize) {
        run_ip(&["-n", &self.bridge, "link", "set", &port(index), "up"]);
    }

    /// Moves these machines to a second bridge, where they reach only each other.
    #[track_caller]
    pub fn partition(&self, indices: &[usize]) {
        let bridge = &self.bridge;
        if try_ip(&["-n", bridge, "link", "show", "br1"]).is_err() {
            run_ip(&["-n", bridge, "link", "add", "br1", "type", "bridge", "mcast_snooping", "0"]);
            run_ip(&["-n", bridge, "link", "set", "br1", "up"]);
        }
        for index in indices {
            run_ip(&["-n", bridge, "link", "set", &port(*index), "master", "br1"]);
        }
    }

    /// Takes over two network devices of this namespace, and plugs one into each side of a partition.
    #[track_caller]
    pub fn adopt_line(&self, ends: [&str; 2]) {
        for (device, side) in ends.into_iter().zip(["br0", "br1"]) {
            run_ip(&["link", "set", device, "netns", &self.bridge]);
            run_ip(&["-n", &self.bridge, "link", "set", device, "master", side, "up"]);
        }
    }

    /// Moves these machines back to the main bridge.
    #[track_caller]
    pub fn rejoin(&self, indices: &[usize]) {
        for index in indices {
            run_ip(&["-n", &self.bridge, "link", "set", &port(*index), "master", "br0"]);
        }
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        for name in self.machines.iter().chain([&self.bridge]) {
            if try_ip(&["netns", "del", name]).is_ok() {
                reaper::unregister_namespace(name);
            }
        }
    }
}

#[track_caller]
fn sent_bytes_in(namespace: &str, device: &str) -> u64 {
    // /sys/class/net would show the devices of the namespace that mounted it.
    let output = Command::new("ip").args(["netns", "exec", namespace, "cat", "/proc/net/dev"]).output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let line = text.lines().find_map(|line| line.trim().strip_prefix(device)?.strip_prefix(':'));
    // The first eight columns are receive counters.
    let sent = line.and_then(|line| line.split_whitespace().nth(8)).and_then(|bytes| bytes.parse().ok());
    sent.unwrap_or_else(|| panic!("no {device} in {text:?}"))
}

fn port(index: usize) -> String {
    format!("port{index}")
}

/// Returns a unique namespace name that contains the id of this process.
pub(super) fn unique_name(label: &str) -> String {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    format!("p2p-{}-{label}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed))
}

#[track_caller]
pub(super) fn add_namespace(name: &str) {
    run_ip(&["netns", "add", name]);
    reaper::register_namespace(name);
}

#[track_caller]
pub(super) fn run_ip(arguments: &[&str]) {
    if let Err(reason) = try_ip(arguments) {
        panic!("ip {}: {reason}", arguments.join(" "));
    }
}

pub(super) fn try_ip(arguments: &[&str]) -> Result<(), String> {
    let output = Command::new("ip").args(arguments).output().map_err(|error| error.to_string())?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()) }
}
