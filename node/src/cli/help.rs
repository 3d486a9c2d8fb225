//! Help texts that several commands share.

use p2p_node_local::error::Kind;

/// Help of `--fresh`.
pub(super) const FRESH: &str = "Ask a majority of the machines (for PEER/NAME, that machine) for the newest version; \
    exit with code 4 if too few answer";

/// The meaning of each exit code but 0, for the help, the manual pages and the reference.
pub(super) const FAILURES: [(Kind, &str); 7] = [
    (Kind::Failed, "failure that has no other code"),
    (Kind::Usage, "usage: invalid option, CID, address or name"),
    (Kind::NoDaemon, "no daemon answers on this data directory"),
    (Kind::NotFound, "not found: no reachable machine has it, or the path does not exist"),
    (Kind::UnderReplicated, "stored, but with fewer confirmed copies than requested"),
    (Kind::Refused, "refused: out of space, over quota, no valid key, or not permitted"),
    (Kind::Incomplete, "done, but some files could not be read, or could not be written unchanged"),
];

/// Returns the exit codes as the footer of a help text.
pub(super) fn exit_codes() -> String {
    let failures = FAILURES.map(|(kind, meaning)| format!("\n  {}  {meaning}", kind.exit_code()));
    format!("Exit codes:\n  0  success{}", failures.concat())
}
