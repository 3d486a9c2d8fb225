//! The protocol number, and the protocol names that contain it (`SPEC.md`, "Compatibility").

/// The protocol number. Two machines, or a command and its daemon, work together only if their numbers are equal. It is
/// raised when a message changes its meaning.
pub const PROTOCOL: u32 = 3;

/// Returns the protocol name `/p2p-node/<network>/<protocol>/<number>`.
pub fn protocol_name(network: &str, protocol: &str) -> String {
    format!("/p2p-node/{network}/{protocol}/{PROTOCOL}")
}

/// Returns the number in `name`, if that names `protocol` in `network`.
pub fn protocol_number(name: &str, network: &str, protocol: &str) -> Option<u32> {
    name.strip_prefix(&format!("/p2p-node/{network}/{protocol}/"))?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_of_the_same_network_and_protocol_has_a_number() {
        assert_eq!(protocol_name("home", "id"), "/p2p-node/home/id/3");
        for (name, number) in [
            ("/p2p-node/home/id/1", Some(1)),
            ("/p2p-node/home/id/3", Some(PROTOCOL)),
            ("/p2p-node/home/id/300", Some(300)),
            ("/p2p-node/home/id/", None),
            ("/p2p-node/home/id/2/x", None),
            ("/p2p-node/home/kad/2", None),
            ("/p2p-node/work/id/2", None),
            ("ipfs/0.1.0", None),
        ] {
            assert_eq!(protocol_number(name, "home", "id"), number, "{name}");
        }
    }
}
