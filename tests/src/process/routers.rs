//! Emulated home routers: network namespaces that do NAT with nftables.
//!
//! The internet is a bridge with 11.0.0.0/24 and 2001:db8::/64. The IPv4 range is public because routers refuse to map
//! ports on a documentation address. Needs root, `ip` (iproute2) and `nft` (nftables), which [`trial`] checks.

use std::{
    ffi::OsString,
    fs,
    io::Write as _,
    process::{Child, Command, Stdio},
};

use libtest_mimic::{Completion, Failed, Trial};

use super::{
    DaemonOptions,
    namespace::{self, add_namespace, run_ip, try_ip, unique_name},
    reaper::{self, ScratchDir},
};

/// A router's NAT mapping and filtering behaviour (RFC 4787).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Nat {
    /// The node's port is forwarded, so any host can connect.
    FullCone,
    /// One external port for all destinations. Inbound packets must come from a contacted address and port.
    PortRestricted,
    /// A different external port for each destination.
    Symmetric,
    /// Port-restricted, with port mapping by NAT-PMP.
    NatPmp,
    /// Port-restricted, with port mapping by UPnP.
    Upnp,
}

/// The address families of a machine that is directly on the internet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AddressFamily {
    /// IPv4 and IPv6.
    DualStack,
    /// IPv6 only, with a firewall that drops inbound connections.
    V6Firewalled,
}

/// Creates a test that is ignored, with the reason, if routers cannot be emulated.
pub fn trial(name: &str, body: impl FnOnce() + Send + 'static) -> Trial {
    Trial::ignorable_test(name, move || -> Result<Completion, Failed> {
        if let Some(reason) = namespace::skip_reason().or_else(skip_reason) {
            return Ok(Completion::ignored_with(reason));
        }
        body();
        Ok(Completion::Completed)
    })
}

/// Works like [`trial`], for tests that need port mapping: [`Nat::NatPmp`] and [`Nat::Upnp`].
pub fn port_mapping_trial(name: &str, body: impl FnOnce() + Send + 'static) -> Trial {
    Trial::ignorable_test(name, move || -> Result<Completion, Failed> {
        let port_mapper = Command::new(PORT_MAPPER).arg("--version").output();
        let missing = port_mapper.err().map(|error| format!("port mapping needs {PORT_MAPPER}: {error}"));
        if let Some(reason) = namespace::skip_reason().or_else(self::skip_reason).or(missing) {
            return Ok(Completion::ignored_with(reason));
        }
        body();
        Ok(Completion::Completed)
    })
}

/// The port mapping daemon that many routers run.
const PORT_MAPPER: &str = "miniupnpd";

/// Returns the reason why NAT is unavailable inside a namespace, if it is.
fn skip_reason() -> Option<String> {
    let probe = unique_name("probe");
    if let Err(reason) = try_ip(&["netns", "add", &probe]) {
        return Some(reason);
    }
    let translated =
        load_rules(&probe, "table ip probe { chain p { type nat hook postrouting priority 100; masquerade; }\n}");
    let deleted = try_ip(&["netns", "del", &probe]);
    translated.and(deleted).err().map(|reason| format!("routers need nftables and a kernel with it: {reason}"))
}

/// The port that nodes listen on, which full-cone routers forward.
const PORT: u16 = 4242;

/// An emulated internet of network namespaces, deleted on drop.
#[derive(Debug)]
pub struct Internet {
    bridge: String,
    namespaces: Vec<String>,
    port_mappers: Vec<PortMapper>,
    hosts: usize,
}

/// A router's port mapping process and its configuration directory.
#[derive(Debug)]
struct PortMapper(Child, #[allow(dead_code, reason = "removed when dropped")] ScratchDir);

impl PortMapper {
    fn new(router: &str, nat: Nat) -> Self {
        load_rules(
            router,
            "table inet miniupnpd {
                chain forward { type filter hook forward priority 0; jump passes; }
                chain prerouting { type nat hook prerouting priority -100; jump inwards; }
                chain postrouting { type nat hook postrouting priority 100; jump outwards; }
                chain passes { }
                chain inwards { }
                chain outwards { }
            }",
        )
        .unwrap_or_else(|reason| panic!("nft: {reason}"));
        let on = |enabled: bool| if enabled { "yes" } else { "no" };
        let text = format!(
            "ext_ifname=wan\nlistening_ip=lan\nhttp_port=0\nsecure_mode=yes\nsystem_uptime=yes\n\
             enable_natpmp={}\nenable_upnp={}\nuuid=3172c673-1c72-4005-864e-7dc223ff601b\n\
             upnp_table_name=miniupnpd\nupnp_nat_table_name=miniupnpd\nupnp_forward_chain=passes\n\
             upnp_nat_chain=inwards\nupnp_nat_postrouting_chain=outwards\n\
             allow 1024-65535 192.168.0.0/16 1024-65535\n",
            on(nat == Nat::NatPmp),
            on(nat == Nat::Upnp),
        );
        let scratch = ScratchDir::new("forwarder");
        fs::write(scratch.join("conf"), text).expect("write file");
        let mut command = Command::new("ip");
        command.args(["netns", "exec", router, PORT_MAPPER, "-d", "-f"]).arg(scratch.join("conf"));
        command.arg("-P").arg(scratch.join("pid"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().unwrap_or_else(|error| panic!("{PORT_MAPPER}: {error}"));
        reaper::register_process(child.id());
        Self(child, scratch)
    }
}

impl Drop for PortMapper {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
        reaper::unregister_process(self.0.id());
    }
}

/// A DNS server that runs on its clients' machine and resolves every name to one address.
#[derive(Debug)]
pub struct NameServer(Child, ScratchDir);

impl NameServer {
    /// Runs `program` (`name-server`) on `machine`.
    ///
    /// # Panics
    /// If it does not start.
    #[track_caller]
    pub fn new(machine: &RoutedMachine, program: &str, address: &str) -> Self {
        let scratch = ScratchDir::new("names");
        fs::write(scratch.join("resolv.conf"), "nameserver 127.0.0.1\n").expect("write file");
        fs::write(scratch.join("address"), address).expect("write file");
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &machine.namespace, program]).arg(scratch.join("address"));
        let child = command.spawn().unwrap_or_else(|error| panic!("{program}: {error}"));
        reaper::register_process(child.id());
        Self(child, scratch)
    }

    /// Changes the address that names resolve to.
    ///
    /// # Panics
    /// If the address file cannot be written.
    #[track_caller]
    pub fn set_address(&self, address: &str) {
        // The file is replaced atomically, because a query may arrive at any time.
        fs::write(self.1.join("new"), address).expect("write file");
        fs::rename(self.1.join("new"), self.1.join("address")).expect("a file is renamed");
    }

    /// Makes a daemon run on `machine` and resolve names with this server, which must run there too.
    #[must_use]
    pub fn on(&self, machine: &RoutedMachine, options: DaemonOptions) -> DaemonOptions {
        let bound = format!("mount --bind {} /etc/resolv.conf && exec \"$@\"", self.1.join("resolv.conf").display());
        options.prefix(["ip", "netns", "exec", &machine.namespace, "sh", "-c", &bound, "sh"].map(OsString::from))
    }
}

impl Drop for NameServer {
    fn drop(&mut self) {
        // The process may already have exited.
        let _ = self.0.kill();
        let _ = self.0.wait();
        reaper::unregister_process(self.0.id());
    }
}

/// A machine, and the routers between it and the internet, the outermost first.
#[derive(Clone, Debug)]
pub struct RoutedMachine {
    namespace: String,
    routers: Vec<String>,
    nats: Vec<Nat>,
    host: usize,
    /// Last byte of the public address.
    address: usize,
}

impl Internet {
    /// Creates an internet without machines.
    ///
    /// # Panics
    /// If `ip` fails. The other methods panic then too.
    #[track_caller]
    pub fn new() -> Self {
        let bridge = unique_name("internet");
        add_namespace(&bridge);
        run_ip(&["-n", &bridge, "link", "add", "br0", "type", "bridge", "mcast_snooping", "0"]);
        run_ip(&["-n", &bridge, "link", "set", "br0", "up"]);
        Self { bridge, namespaces: Vec::new(), port_mappers: Vec::new(), hosts: 0 }
    }

    fn create_namespace(&mut self, label: &str) -> String {
        let name = unique_name(label);
        add_namespace(&name);
        run_ip(&["-n", &name, "link", "set", "lo", "up"]);
        self.namespaces.push(name.clone());
        name
    }

    fn next_host(&mut self) -> usize {
        self.hosts += 1;
        self.hosts
    }

    /// Connects `device` of a namespace to the internet bridge.
    fn plug(&self, host: usize, namespace: &str, device: &str) {
        let (bridge, port) = (&self.bridge, format!("port{host}"));
        run_ip(&["-n", bridge, "link", "add", &port, "type", "veth", "peer", "name", device, "netns", namespace]);
        run_ip(&["-n", bridge, "link", "set", &port, "master", "br0"]);
        run_ip(&["-n", bridge, "link", "set", &port, "up"]);
        run_ip(&["-n", namespace, "link", "set", device, "up"]);
    }

    /// Adds a machine that is directly on the internet.
    #[track_caller]
    pub fn add_server(&mut self, family: AddressFamily) -> RoutedMachine {
        let (namespace, host) = (self.create_namespace("server"), self.next_host());
        self.plug(host, &namespace, "eth0");
        if family == AddressFamily::DualStack {
            run_ip(&["-n", &namespace, "address", "add", &format!("11.0.0.{host}/24"), "dev", "eth0"]);
        }
        run_ip(&["-n", &namespace, "address", "add", &format!("2001:db8::{host}/64"), "dev", "eth0", "nodad"]);
        if family == AddressFamily::V6Firewalled {
            let firewall = "table ip6 guard { chain in { type filter hook input priority 0; \
                         iifname \"eth0\" meta l4proto { tcp, udp } ct state new drop; }\n}";
            load_rules(&namespace, firewall).unwrap_or_else(|reason| panic!("nft: {reason}"));
        }
        RoutedMachine { namespace, routers: Vec::new(), nats: Vec::new(), host, address: host }
    }

    /// Adds an IPv4-only machine behind the given routers, outermost first.
    #[track_caller]
    pub fn add_behind(&mut self, nats: &[Nat]) -> RoutedMachine {
        let host = self.next_host();
        let routers = nats.iter().map(|_| self.create_namespace("router")).collect();
        let machine = RoutedMachine {
            namespace: self.create_namespace("machine"),
            routers,
            nats: nats.to_vec(),
            host,
            address: host,
        };
        (0..nats.len()).for_each(|level| self.connect(&machine, level));
        let mapping_routers =
            machine.routers.iter().zip(nats).filter(|(_, nat)| matches!(nat, Nat::NatPmp | Nat::Upnp));
        self.port_mappers.extend(mapping_routers.map(|(router, nat)| PortMapper::new(router, *nat)));
        machine
    }

    /// Adds a machine behind the outermost router of `machine`, in a separate subnet.
    #[track_caller]
    pub fn add_beside(&mut self, machine: &RoutedMachine) -> RoutedMachine {
        let (namespace, router) = (self.create_namespace("machine"), &machine.routers[0]);
        run_ip(&["-n", router, "link", "add", "guests", "type", "veth", "peer", "name", "eth0", "netns", &namespace]);
        run_ip(&["-n", router, "address", "add", "192.168.100.1/24", "dev", "guests"]);
        run_ip(&["-n", router, "link", "set", "guests", "up"]);
        run_ip(&["-n", &namespace, "address", "add", "192.168.100.2/24", "dev", "eth0"]);
        run_ip(&["-n", &namespace, "link", "set", "eth0", "up"]);
        run_ip(&["-n", &namespace, "route", "add", "default", "via", "192.168.100.1"]);
        RoutedMachine { namespace, ..machine.clone() }
    }

    /// Gives a server, or a machine's outermost router, a new public address, as ISPs do overnight, and returns it.
    #[track_caller]
    pub fn renumber(&mut self, machine: &mut RoutedMachine) -> String {
        let old = machine.public_address();
        machine.address = self.next_host();
        let (namespace, device) =
            machine.routers.first().map_or((&machine.namespace, "eth0"), |router| (router, "wan"));
        run_ip(&["-n", namespace, "address", "delete", &format!("{old}/24"), "dev", device]);
        run_ip(&["-n", namespace, "address", "add", &format!("{}/24", machine.public_address()), "dev", device]);
        machine.public_address()
    }

    /// Sets up the links and NAT rules of a machine's router at `level` (0 is outermost).
    fn connect(&self, machine: &RoutedMachine, level: usize) {
        let (router, nat) = (&machine.routers[level], machine.nats[level]);
        if level == 0 {
            self.plug(machine.host, router, "wan");
            run_ip(&["-n", router, "address", "add", &format!("{}/24", machine.public_address()), "dev", "wan"]);
        }
        let (inner, device) = machine.routers.get(level + 1).map_or((&machine.namespace, "eth0"), |next| (next, "wan"));
        run_ip(&["-n", router, "link", "add", "lan", "type", "veth", "peer", "name", device, "netns", inner]);
        run_ip(&["-n", router, "address", "add", &format!("192.168.{level}.1/24"), "dev", "lan"]);
        run_ip(&["-n", router, "link", "set", "lan", "up"]);
        run_ip(&["-n", inner, "address", "add", &format!("192.168.{level}.2/24"), "dev", device]);
        run_ip(&["-n", inner, "link", "set", device, "up"]);
        run_ip(&["-n", inner, "route", "add", "default", "via", &format!("192.168.{level}.1")]);
        run_ip(&["netns", "exec", router, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"]);
        let ports = if nat == Nat::Symmetric { "masquerade fully-random" } else { "masquerade" };
        let forward = if nat == Nat::FullCone {
            format!("iifname \"wan\" meta l4proto {{ tcp, udp }} th dport {PORT} dnat to 192.168.{level}.2;")
        } else {
            String::new()
        };
        // Unsolicited packets are dropped, because a reply from the router would create a mapping.
        let text = format!(
            "table ip router {{
                chain out {{ type nat hook postrouting priority 100; oifname \"wan\" {ports}; }}
                chain in {{ type nat hook prerouting priority -100; {forward} }}
                chain pass {{ type filter hook forward priority 0; iifname \"wan\" ct state new ct status ! dnat drop; }}
                chain own {{ type filter hook input priority 0; iifname \"wan\" ct state new drop; }}
            }}"
        );
        load_rules(router, &text).unwrap_or_else(|reason| panic!("nft: {reason}"));
    }

    /// Reboots a machine's outermost router, which loses all its mappings.
    #[track_caller]
    pub fn reboot(&mut self, machine: &mut RoutedMachine) {
        run_ip(&["netns", "del", &machine.routers[0]]);
        reaper::unregister_namespace(&machine.routers[0]);
        self.namespaces.retain(|name| *name != machine.routers[0]);
        // The kernel removes the bridge's end of the veth pair asynchronously.
        super::wait_until("the router's bridge port is removed", super::TIMEOUT, || {
            try_ip(&["-n", &self.bridge, "link", "show", &format!("port{}", machine.host)])
                .map_or_else(|_| Ok(()), |()| Err("still present"))
        });
        machine.routers[0] = self.create_namespace("router");
        self.connect(machine, 0);
    }
}

impl Default for Internet {
    fn default() -> Self {
        Self::new()
    }
}

impl RoutedMachine {
    /// Returns the public IPv4 address.
    pub fn public_address(&self) -> String {
        format!("11.0.0.{}", self.address)
    }

    /// Makes a daemon run on this machine.
    #[must_use]
    pub fn on(&self, options: DaemonOptions) -> DaemonOptions {
        options.prefix(["ip", "netns", "exec", &self.namespace].map(OsString::from))
    }

    /// Makes the outermost router drop all packets to `other`, or with `None` pass them again.
    #[track_caller]
    pub fn block(&self, other: Option<&Self>) {
        let rules = other.map_or("delete table ip outage".to_owned(), |other| {
            let rule = format!("ip daddr {} drop;", other.public_address());
            format!("table ip outage {{ chain pass {{ type filter hook forward priority -10; {rule} }}\n}}")
        });
        load_rules(&self.routers[0], &rules).unwrap_or_else(|reason| panic!("nft: {reason}"));
    }

    /// Changes the machine's local address, as if it had moved to another network.
    #[track_caller]
    pub fn change_local_address(&self) {
        let level = self.routers.len() - 1;
        run_ip(&["-n", &self.namespace, "address", "del", &format!("192.168.{level}.2/24"), "dev", "eth0"]);
        run_ip(&["-n", &self.namespace, "address", "add", &format!("192.168.{level}.3/24"), "dev", "eth0"]);
        run_ip(&["-n", &self.namespace, "route", "replace", "default", "via", &format!("192.168.{level}.1")]);
    }

    /// Makes the machine drop all packets in both directions, or pass them again.
    #[track_caller]
    pub fn set_silent(&self, is_silent: bool) {
        let silent = "table ip silent {
            chain in { type filter hook input priority 0; iifname eth0 drop; }
            chain out { type filter hook postrouting priority 0; oifname eth0 drop; }
        }";
        load_rules(&self.namespace, if is_silent { silent } else { "delete table ip silent" })
            .unwrap_or_else(|reason| panic!("nft: {reason}"));
    }

    /// Drops every FIN that the machine sends, so that its kernel cannot close the connections of a killed daemon.
    #[track_caller]
    pub fn drop_fins(&self) {
        let rules = "table ip mute { chain out { type filter hook postrouting priority 0; tcp flags fin drop; }\n}";
        load_rules(&self.namespace, rules).unwrap_or_else(|reason| panic!("nft: {reason}"));
    }
}

impl Drop for Internet {
    fn drop(&mut self) {
        for name in self.namespaces.iter().chain([&self.bridge]) {
            if try_ip(&["netns", "del", name]).is_ok() {
                reaper::unregister_namespace(name);
            }
        }
    }
}

/// Loads nftables rules into a namespace.
fn load_rules(namespace: &str, text: &str) -> Result<(), String> {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", namespace, "nft", "-f", "-"]);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| error.to_string())?;
    if let Some(mut pipe) = child.stdin.take() {
        // If `nft` exits early, its stderr gives the reason.
        let _ = pipe.write_all(text.as_bytes());
    }
    let output = child.wait_with_output().map_err(|error| error.to_string())?;
    if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()) }
}
