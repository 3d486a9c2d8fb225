//! Operating system and CPU details that the network layer depends on.

use std::{io, net::Ipv4Addr, time::Duration};

/// Whether binding a TCP port with connections in TIME_WAIT needs `SO_REUSEADDR`. On Windows it does not, and the
/// option would let the bind succeed beside another daemon's listener ("Using SO_REUSEADDR and SO_EXCLUSIVEADDRUSE" in
/// Winsock's documentation).
pub const REBIND_NEEDS_REUSE_ADDRESS: bool = !cfg!(windows);

/// A message fragment that explains a denied bind, to be followed by the port. Windows has no privileged ports, but
/// Hyper-V reserves whole ranges, and a program can claim a port exclusively.
pub const BIND_DENIED: &str =
    if cfg!(windows) { "Windows or another program has reserved" } else { "this user may not use" };

/// Returns whether a receive error on a UDP socket only reports that the TTL of an earlier datagram expired.
pub fn is_expired_datagram(error: &io::Error) -> bool {
    const WSAENETRESET: i32 = 10052;
    cfg!(windows) && error.raw_os_error() == Some(WSAENETRESET)
}

/// Makes a TCP connection fail once sent data has stayed unacknowledged for `limit`. It has an effect only on Linux.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub fn limit_retransmission(socket: &tokio::net::TcpStream, limit: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    rustix::net::sockopt::set_tcp_user_timeout(socket, u32::try_from(limit.as_millis()).unwrap_or(u32::MAX))?;
    Ok(())
}

/// Lowers the calling thread's priority on Linux. On other Unix systems `nice` affects the whole process. Each step
/// gives a competing thread a quarter more of the CPU time.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub fn lower_thread_priority(steps: u8) {
    // On failure the thread keeps its normal priority.
    #[cfg(target_os = "linux")]
    let _ = rustix::process::nice(steps.into());
}

/// Returns whether the CPU has instructions for both halves of AES-GCM: AES and carry-less multiplication. They are
/// fast and constant-time. A Raspberry Pi 4 has neither.
pub fn has_aes() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("aes") && std::arch::is_x86_feature_detected!("pclmulqdq");
    #[cfg(target_arch = "aarch64")]
    return std::arch::is_aarch64_feature_detected!("aes") && std::arch::is_aarch64_feature_detected!("pmull");
    #[cfg(not(any(target_arch = "x86_64", target_arch = "aarch64")))]
    return false;
}

/// Returns whether the CPU has vector AES instructions of 256 bits, but not of 512.
pub fn has_vaes_without_avx512() -> bool {
    #[cfg(target_arch = "x86_64")]
    return std::arch::is_x86_feature_detected!("vaes") && !std::arch::is_x86_feature_detected!("avx512f");
    #[cfg(not(target_arch = "x86_64"))]
    return false;
}

/// Returns whether a network interface is a tunnel, even one that looks like Ethernet. The kernel is asked over
/// netlink, because `/sys` may describe another network namespace.
#[cfg(target_os = "linux")]
pub fn is_tunnel(_name: &str, index: u32) -> io::Result<bool> {
    use netlink_packet_core::{Emitable as _, NLM_F_REQUEST, NetlinkBuffer, NetlinkHeader, NlasIterator};
    use nix::libc::{IFLA_INFO_KIND, IFLA_LINKINFO, NETLINK_ROUTE, RTM_GETLINK, RTM_NEWLINK, ifinfomsg};
    // `tun` includes tap devices. The other IP tunnels are point-to-point, or have no subnet.
    const TUNNELS: [&[u8]; 6] = [b"tun\0", b"vxlan\0", b"geneve\0", b"wireguard\0", b"gretap\0", b"ip6gretap\0"];

    // The request is built here, because `netlink-packet-route` would add 25 seconds to the build for one field.
    let mut link = [0; size_of::<ifinfomsg>()];
    link[std::mem::offset_of!(ifinfomsg, ifi_index)..][..size_of::<u32>()].copy_from_slice(&index.to_ne_bytes());
    let header = NetlinkHeader::from_wire((NetlinkHeader::LEN + link.len()) as u32, RTM_GETLINK, NLM_F_REQUEST, 0, 0);
    let mut request = Vec::new();
    header.emit(&mut request).map_err(io::Error::other)?;
    request.extend(link);

    let socket = netlink_sys::Socket::new(NETLINK_ROUTE)?;
    socket.send(&request, 0)?;
    let (reply, _) = socket.recv_from_full()?;
    let reply = NetlinkBuffer::new(&reply).map_err(io::Error::other)?;
    if reply.message_type() != RTM_NEWLINK {
        return Err(io::Error::other("the kernel does not know the interface"));
    }
    let attributes = reply.payload().get(link.len()..).unwrap_or_default();
    let mut attributes = NlasIterator::new(attributes).map_err(io::Error::other)?;
    let Some(info) = attributes.find(|attribute| attribute.kind_bare() == IFLA_LINKINFO) else { return Ok(false) };
    let mut info = info.nlas().map_err(io::Error::other)?;
    Ok(info.any(|field| field.kind_bare() == IFLA_INFO_KIND && TUNNELS.contains(&field.value())))
}

/// Returns whether a network interface is a tunnel, even one that looks like Ethernet. These systems report no kind of
/// link, so the names that VPN drivers give their interfaces decide.
#[cfg(not(target_os = "linux"))]
pub fn is_tunnel(name: &str, _index: u32) -> io::Result<bool> {
    const PREFIXES: [&str; 10] =
        ["tun", "utun", "tap", "feth", "wg", "zt", "openvpn", "wireguard", "zerotier", "tailscale"];
    let name = name.to_lowercase();
    Ok(PREFIXES.iter().any(|prefix| name.starts_with(prefix)))
}

/// Returns the default gateway.
#[cfg(target_os = "linux")]
pub fn default_gateway() -> Option<Ipv4Addr> {
    parse_default_gateway(&std::fs::read_to_string("/proc/self/net/route").ok()?)
}

/// Returns the default gateway.
#[cfg(not(target_os = "linux"))]
pub fn default_gateway() -> Option<Ipv4Addr> {
    netdev::default_gateway().ok()?.ipv4.first().copied()
}

/// Parses Linux's routing table, and returns the default gateway with the lowest metric.
#[cfg(target_os = "linux")]
fn parse_default_gateway(routes: &str) -> Option<Ipv4Addr> {
    // Addresses are printed as native-endian hexadecimal numbers.
    let number = |field: &str| u32::from_str_radix(field, 16).ok();
    let gateways = routes.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        let [_, to, gateway, _, _, _, metric, mask, ..] = fields[..] else { return None };
        let is_default = number(to)? == 0 && number(mask)? == 0;
        let gateway = Ipv4Addr::from(number(gateway)?.to_ne_bytes());
        (is_default && !gateway.is_unspecified()).then_some((metric.parse::<u32>().ok()?, gateway))
    });
    gateways.min().map(|(_, gateway)| gateway)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_is_asked_about_the_given_interface() {
        assert!(!is_tunnel("lo", 1).unwrap());
        assert!(is_tunnel("absent", 1 << 30).is_err());
    }

    #[test]
    fn default_gateway_has_the_lowest_metric() {
        let number = |ip: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(ip));
        let route = |to: [u8; 4], gateway: [u8; 4], metric: u32, mask: [u8; 4]| {
            format!("eth0\t{}\t{}\t0003\t0\t0\t{metric}\t{}\t0\t0\t0\n", number(to), number(gateway), number(mask))
        };
        let head = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT\n".to_owned();
        let all = [0; 4];
        let (cheap, dear) = (route(all, [10, 1, 2, 3], 100, all), route(all, [192, 168, 1, 1], 600, all));
        let (near, half) =
            (route([10, 1, 2, 0], all, 0, [255, 255, 255, 0]), route(all, [10, 8, 0, 1], 0, [128, 0, 0, 0]));
        let found = parse_default_gateway(&[&head, &near, &half, &dear, &cheap].map(String::as_str).concat());
        assert_eq!(found, Some(Ipv4Addr::new(10, 1, 2, 3)));
        assert_eq!(parse_default_gateway(&[head, near, "x y z".to_owned()].concat()), None);
        assert_eq!(parse_default_gateway(""), None);
    }
}
