//! Reads the name of an open network, and join and recovery codes.

use std::{io::Read, path::Path};

use p2p_node_util::plain_text;
use p2p_protocol::admission::{Admission, JoinCode, is_network_name};
use zeroize::Zeroizing;

/// Maximum length of a network name, which is part of every protocol name.
const MAX_NETWORK_BYTES: usize = 64;

/// Parses an open network's name or a private network's join code.
///
/// # Errors
/// A user-facing message, which never contains the code.
pub fn admission(open: Option<&str>, join: Option<&str>) -> Result<Option<Admission>, String> {
    match (open, join) {
        (None, None) => Ok(None),
        (Some(_), Some(_)) => Err("specify an open network or a join code, not both".to_owned()),
        // The name goes into protocol names (`/p2p-node/<network>/…`), so it must not hold a slash or a space.
        (Some(name), None) if is_network_name(name) && name.len() <= MAX_NETWORK_BYTES => {
            Ok(Some(Admission::Open(name.to_owned())))
        }
        (Some(name), None) => Err(format!(
            "\"{}\" cannot be the name of a network: use 1 to {MAX_NETWORK_BYTES} letters (a-z, A-Z), digits, dots, dashes and underscores",
            name.escape_debug()
        )),
        (None, Some(code)) => match JoinCode::parse(code) {
            Ok(code) => Ok(Some(Admission::Invited(code))),
            Err(error) => {
                Err(format!("{error}; get it again with `p2p-node network code` on a machine in the network"))
            }
        },
    }
}

/// Reads a join code from a file, which keeps it out of the process list.
///
/// # Errors
/// A user-facing message if the file cannot be read.
pub fn read_join_file(path: &Path) -> Result<Zeroizing<String>, String> {
    let code = std::fs::File::open(path).and_then(read_code);
    code.map_err(|why| format!("the join code in {} cannot be read: {why}", path.display()))
}

/// Maximum bytes read for a join or recovery code, including surrounding text.
pub const MAX_CODE_INPUT: u64 = 64 * 1024;

/// Reads a join or recovery code in UTF-8 or UTF-16.
pub fn read_code(source: impl Read) -> std::io::Result<Zeroizing<String>> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(MAX_CODE_INPUT as usize));
    source.take(MAX_CODE_INPUT).read_to_end(&mut bytes)?;
    plain_text::decode(&bytes)
        .map(Zeroizing::new)
        .ok_or_else(|| std::io::Error::other("it is not UTF-8 or UTF-16 text"))
}
