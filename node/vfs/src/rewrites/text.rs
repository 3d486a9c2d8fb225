//! Tells a formatter, a checkout or a package manager from ransomware: they leave text as text.

use std::{ops::Range, time::Duration};

use futures::{StreamExt as _, stream};
use p2p_node_cluster::copies::fetch::FetchJob;
use p2p_protocol::{
    Cid,
    dag::{FileStep, FileWalker, check_leaf},
};
use tokio::time::timeout;

use super::{HAND_FILES, files::RewrittenFile};
use crate::{Result, file::LEAF_BYTES, tree::DraftNodes};

/// Files that are examined. A change that has scrambled a fifth of its files passes less than once in a hundred times.
const SAMPLE_FILES: usize = 100;
/// Of the sample, one file in this many may be something else than text, such as a picture in a library.
const TOLERATED: usize = 10;
/// Bytes that are read at the start, in the middle and at the end of a file. Ransomware often encrypts only a part.
const WINDOW_BYTES: u64 = 4096;
const CONCURRENT_FILES: usize = 8;
/// The folder waits meanwhile, and the old content may be on a machine that does not answer.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// The length from which a run of letters and digits is taken for encoded bytes.
const MIN_ENCODED_RUN: usize = 20;

/// Returns whether nearly all `files`, which are in random order, were text and are still ordinary text. What cannot be
/// read is not.
pub(super) async fn are_still_text(
    before: &DraftNodes<FetchJob>,
    after: &DraftNodes<FetchJob>,
    files: &[RewrittenFile],
) -> bool {
    let sample = &files[..files.len().min(SAMPLE_FILES)];
    // Otherwise each small edit of a film would download chunks that it has not touched.
    let max_bytes = if files.len() <= HAND_FILES { LEAF_BYTES } else { u64::MAX };
    let checks = sample.iter().map(|file| async move {
        has_only(after, file.new, max_bytes, is_ordinary_text).await.unwrap_or(false)
            && has_only(before, file.old, max_bytes, is_text).await.unwrap_or(false)
    });
    let failures = stream::iter(Vec::from_iter(checks)).buffer_unordered(CONCURRENT_FILES);
    let mut too_many = failures.filter(|is_text| std::future::ready(!is_text)).skip(sample.len() / TOLERATED);
    timeout(READ_TIMEOUT, too_many.next()).await == Ok(None)
}

/// Returns whether each window of the file at `root` passes the `test`. A file of over `max_bytes` fails unread.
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
        let mut window = read(nodes, &chunk, start..start + WINDOW_BYTES).await?;
        is_utf_16 |= start == 0 && matches!(window[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
        // That leaves the Latin letters of UTF-16 as ASCII.
        window.retain(|byte| *byte != 0 || !is_utf_16);
        if !test(&window) {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn read(nodes: &DraftNodes<FetchJob>, root: &p2p_protocol::Chunk, range: Range<u64>) -> Result<Vec<u8>> {
    let mut walker = nodes.valid(FileWalker::new(root, range))?;
    let mut window = Vec::new();
    while let Some(step) = walker.next_step() {
        match step {
            FileStep::Inner(cid) => nodes.valid(walker.expand(&nodes.read(cid).await?))?,
            FileStep::Bytes { bytes, .. } => window.extend_from_slice(&bytes),
            FileStep::Leaf { cid, length, skip, take, .. } => {
                let leaf = nodes.read(cid).await?;
                nodes.valid(check_leaf(&leaf, length))?;
                window.extend_from_slice(&leaf.into_bytes()[skip as usize..][..take as usize]);
            }
        }
    }
    Ok(window)
}

/// Accepts UTF-8 and the older code pages. One in nine bytes of ciphertext is a control character.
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

/// A list of decimal numbers is not hex.
fn is_hex(content: &[u8]) -> bool {
    content.iter().all(|byte| byte.is_ascii_hexdigit() || byte.is_ascii_whitespace())
        && content.iter().any(u8::is_ascii_alphabetic)
        && content.iter().any(u8::is_ascii_digit)
}

/// Also finds base64 and hex that have a header or a wrapper, by the share of the bytes that lie in long runs.
fn is_base64(content: &[u8]) -> bool {
    let is_symbol = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/=".contains(byte);
    let is_encoded = |run: &&[u8]| {
        // A tiny file is one short run, with its padding or with capitals inside.
        let is_tiny_file = run.len() == content.len()
            && run.len().is_multiple_of(4)
            && run[1..].iter().any(|byte| byte.is_ascii_uppercase() || *byte == b'=');
        is_tiny_file || run.len() >= MIN_ENCODED_RUN && run.iter().any(u8::is_ascii_digit)
    };
    2 * content.split(|byte| !is_symbol(byte)).filter(is_encoded).map(<[u8]>::len).sum::<usize>() > content.len()
}
