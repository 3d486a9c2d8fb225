//! Checks whether rewritten text files are still text, which distinguishes a formatter, a checkout or a package manager
//! from ransomware.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_protocol::{Cid, dag::FileWalker};
use tokio::time::timeout;

use super::{HAND_FILES, files::RewrittenFile};
use crate::{Result, names::file::LEAF_BYTES, trees::DraftNodes};

/// Number of files sampled. A change that scrambled a fifth of its files passes the check less than 1 % of the time.
const SAMPLE_FILES: usize = 100;
/// One in this many sampled files may be non-text, such as an image in a library.
const TOLERATED: usize = 10;
/// Number of bytes read at each of the start, middle and end of a file. Ransomware often encrypts only a part.
const WINDOW_BYTES: u64 = 4096;
const CONCURRENT_FILES: usize = 8;
/// Time limit for the check. The folder's sync waits meanwhile, and the old content may be on an unresponsive machine.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Minimum length at which a run of letters and digits is treated as encoded binary data.
const MIN_ENCODED_RUN: usize = 20;

/// Returns whether nearly all `files`, which must be in random order, were text and are still ordinary text. An
/// unreadable file counts as non-text.
pub(super) async fn are_still_text(
    before: &DraftNodes<FetchJob>,
    after: &DraftNodes<FetchJob>,
    files: &[RewrittenFile],
) -> bool {
    let sample = &files[..files.len().min(SAMPLE_FILES)];
    // For small changes, skip large files. Otherwise each small edit of a video would download untouched chunks.
    let max_bytes = if files.len() <= HAND_FILES { LEAF_BYTES } else { u64::MAX };
    let checks = sample.iter().map(|file| async move {
        has_only(after, file.new, max_bytes, is_ordinary_text).await.unwrap_or(false)
            && has_only(before, file.old, max_bytes, is_text).await.unwrap_or(false)
    });
    let failures = stream::iter(Vec::from_iter(checks)).buffer_unordered(CONCURRENT_FILES);
    let mut too_many = failures.filter(|is_text| std::future::ready(!is_text)).skip(sample.len() / TOLERATED);
    timeout(READ_TIMEOUT, too_many.next()).await == Ok(None)
}

/// Returns whether each sampled window of the file at `root` passes `test`. Returns `false` without reading the content
/// if the file is larger than `max_bytes`.
async fn has_only(nodes: &DraftNodes<FetchJob>, root: Cid, max_bytes: u64, test: fn(&[u8]) -> bool) -> Result<bool> {
    let chunk = nodes.read(root).await?;
    let size = nodes.valid(FileWalker::new(&chunk, 0..u64::MAX))?.size();
    if size > max_bytes {
        return Ok(false);
    }
    let last = size.saturating_sub(WINDOW_BYTES);
    let mut starts = vec![0, last / 2, last];
    starts.dedup();
    let mut is_utf_16 = false;
    for start in starts {
        let mut window = nodes.read_range(&chunk, start..start + WINDOW_BYTES).await?;
        is_utf_16 |= start == 0 && matches!(window[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
        // Dropping the zero bytes turns the Latin letters of UTF-16 into ASCII.
        window.retain(|byte| *byte != 0 || !is_utf_16);
        if !test(&window) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Returns whether `bytes` have no control characters other than whitespace and escape. This accepts UTF-8 and legacy
/// code pages, and rejects ciphertext, in which one byte in nine is a control character.
fn is_text(bytes: &[u8]) -> bool {
    const ESCAPE: u8 = 0x1b;
    bytes.iter().all(|byte| !byte.is_ascii_control() || byte.is_ascii_whitespace() || *byte == ESCAPE)
}

/// Returns whether `bytes` are text that is neither blank nor an encoding of binary data, such as base64.
#[doc(hidden)]
pub fn is_ordinary_text(bytes: &[u8]) -> bool {
    let content = bytes.trim_ascii();
    !content.is_empty() && is_text(content) && !is_hex(content) && !is_base64(content)
}

/// Returns whether `content` is hexadecimal. It must have both letters and digits, so a list of decimal numbers does
/// not match.
fn is_hex(content: &[u8]) -> bool {
    content.iter().all(|byte| byte.is_ascii_hexdigit() || byte.is_ascii_whitespace())
        && content.iter().any(u8::is_ascii_alphabetic)
        && content.iter().any(u8::is_ascii_digit)
}

/// Returns whether over half of `content` consists of long runs of base64 symbols. This also detects base64 and hex
/// with a header or a wrapper.
fn is_base64(content: &[u8]) -> bool {
    let is_symbol = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=".contains(byte);
    let is_encoded = |run: &&[u8]| {
        // A tiny encoded file is a single short run, recognised by its padding or by capitals after the first letter.
        let is_tiny_file = run.len() == content.len()
            && run.len().is_multiple_of(4)
            && run[1..].iter().any(|byte| byte.is_ascii_uppercase() || *byte == b'=');
        is_tiny_file || run.len() >= MIN_ENCODED_RUN && run.iter().any(u8::is_ascii_digit)
    };
    2 * content.split(|byte| !is_symbol(byte)).filter(is_encoded).map(<[u8]>::len).sum::<usize>() > content.len()
}
