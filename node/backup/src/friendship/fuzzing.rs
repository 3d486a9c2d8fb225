//! The fuzz target for what the two sides of a friendship read from each other.

use futures::executor::block_on;
use p2p_node_vfs::is_restic_id;
use p2p_protocol::admission::{FriendCode, FriendshipSecret};

use super::messages::{KeeperAction, KeeperReply, KeeperRequest, decode_listing, encode_listing, receive_message};
use crate::storage::files::RepositoryPart;

/// Reads `bytes` as requests, as replies, as a listing and as a code. A request can name only a file of a repository,
/// and listings and codes round-trip.
///
/// # Panics
/// Panics if one of those checks fails.
pub fn fuzz_friend(bytes: &[u8]) {
    let mut rest = bytes;
    while let Ok(KeeperRequest { action, .. }) = block_on(receive_message(&mut rest)) {
        if let KeeperAction::Read { file, .. } | KeeperAction::Write { file, .. } | KeeperAction::Remove(file) = action
            && action.is_valid()
        {
            let path = file.to_string();
            match path.split_once('/') {
                Some((folder, id)) => assert!(folder == file.part.name() && is_restic_id(id)),
                None => assert!(file.part == RepositoryPart::Config && file.id.is_null()),
            }
        }
    }
    let mut rest = bytes;
    while block_on(receive_message::<KeeperReply>(&mut rest)).is_ok() {}
    if let Some(mut files) = decode_listing(bytes) {
        files.sort_unstable();
        assert_eq!(decode_listing(&encode_listing(files.clone())), Some(files));
    }
    let text = String::from_utf8_lossy(bytes);
    if let Ok(code) = FriendCode::parse(&text) {
        assert_eq!(FriendCode::parse(&String::from(code.clone())), Ok(code));
    }
    if let Ok(secret) = FriendshipSecret::parse(&text) {
        assert_eq!(FriendshipSecret::parse(&String::from(secret.clone())), Ok(secret));
    }
}
