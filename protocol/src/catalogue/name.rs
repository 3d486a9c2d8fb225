//! Validates the names and labels of publications.

use crate::{Cid, CidError, PeerId};

/// Maximum length of a name or label in bytes: the file systems' limit for one path component.
pub const MAX_NAME_BYTES: usize = 255;

/// Minimum length of text treated as a CID or peer id. No real address is shorter (the shortest in use is a 20-byte
/// digest in base32), whereas "11" would decode to an empty peer id.
pub const MIN_ADDRESS_BYTES: usize = 40;

/// Checks that a label (a file name for display) is a single path component.
pub fn check_label(label: &str) -> Result<(), NameError> {
    match label {
        "" => return Err(NameError::Empty),
        "." | ".." => return Err(NameError::Dots),
        _ => {}
    }
    if label.len() > MAX_NAME_BYTES {
        return Err(NameError::TooLong { bytes: label.len() });
    }
    match label.chars().find(|&c| is_forbidden(c)) {
        Some(character) => Err(NameError::Character { character }),
        None => Ok(()),
    }
}

/// Checks that a name is a valid label and cannot be mistaken for a CID or peer id.
pub fn check_name(name: &str) -> Result<(), NameError> {
    check_label(name)?;
    if name.len() >= MIN_ADDRESS_BYTES {
        if !matches!(name.parse::<Cid>(), Err(CidError::Malformed)) {
            return Err(NameError::Cid);
        }
        if name.parse::<PeerId>().is_ok() {
            return Err(NameError::Peer);
        }
    }
    Ok(())
}

/// Converts any file name to a valid label by replacing forbidden characters with `_` and truncating. If no valid label
/// results (standard input has no name), returns `fallback`, which must be valid.
pub fn label_from(file_name: &str, fallback: &str) -> String {
    let mut label = file_name.replace(is_forbidden, "_");
    label.truncate(label.floor_char_boundary(MAX_NAME_BYTES));
    if check_label(&label).is_ok() { label } else { fallback.to_owned() }
}

fn is_forbidden(character: char) -> bool {
    character == '/' || character.is_control()
}

/// Why a name or a label was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NameError {
    /// The text is empty.
    #[error("it is empty")]
    Empty,
    /// `.` or `..`.
    #[error("`.` and `..` are not names")]
    Dots,
    /// The text is longer than [`MAX_NAME_BYTES`].
    #[error("it has {bytes} bytes, but the limit is {MAX_NAME_BYTES}")]
    TooLong {
        /// Length of the text in bytes.
        bytes: usize,
    },
    /// A slash, NUL or another control character.
    #[error("it contains {character:?}, which is not allowed in names")]
    Character {
        /// The first forbidden character.
        character: char,
    },
    /// The name parses as a CID.
    #[error("it would be mistaken for a CID")]
    Cid,
    /// The name parses as a peer id.
    #[error("it would be mistaken for a peer id")]
    Peer,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_path_component() {
        for good in ["a", "report.txt", "…", ".hidden", "a b", "11", "922347776", "a\\b", &"x".repeat(255)] {
            assert_eq!(check_name(good), Ok(()), "{good:?}");
        }
        assert_eq!(check_name(""), Err(NameError::Empty));
        assert_eq!(check_name("."), Err(NameError::Dots));
        assert_eq!(check_name(".."), Err(NameError::Dots));
        assert_eq!(check_name(&"x".repeat(256)), Err(NameError::TooLong { bytes: 256 }));
        for (bad, character) in
            [("a/b", '/'), ("a\0", '\0'), ("a\nb", '\n'), ("\u{7f}", '\u{7f}'), ("\u{85}", '\u{85}')]
        {
            assert_eq!(check_name(bad), Err(NameError::Character { character }), "{bad:?}");
        }
    }

    #[test]
    fn a_name_is_never_an_address() {
        for cid in [
            "bafkr4ig4ljhnxasawambeqcsymycobuw7ftxdjr3iusquxax2maa5artku",
            "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn",
            // A CID with an unsupported hash function still counts as a CID.
            "bafybgqgsm3fxzyqmb25u4vsuqw2rylkxv3nrjgh4j26lqyhrbwgmnrxmohgvmovg4ck6gzuvnbxthc5mpkdysuyxjznzwqdxd2ygnbl4vmvne",
        ] {
            assert_eq!(check_label(cid), Ok(()));
            if !matches!(cid.parse::<Cid>(), Err(CidError::Malformed)) {
                assert_eq!(check_name(cid), Err(NameError::Cid), "{cid}");
            }
        }
        let peer = libp2p_identity::Keypair::ed25519_from_bytes([1; 32]).expect("32 bytes").public().to_peer_id();
        assert_eq!(check_name(&peer.to_string()), Err(NameError::Peer));
    }

    #[test]
    fn any_file_name_gives_a_label() {
        assert_eq!(label_from("report.txt", "x"), "report.txt");
        assert_eq!(label_from("a\nb/c", "x"), "a_b_c");
        assert_eq!(label_from("", "x"), "x");
        assert_eq!(label_from("..", "x"), "x");
        let long = label_from(&"é".repeat(200), "x");
        assert_eq!(long.len(), 254);
        assert_eq!(check_label(&long), Ok(()));
    }
}
