//! The dashboard's archives, listings, events, page and cache.

use std::io;

use crate::{
    browse::listing::natural_key,
    events::{event, keyspace_shares},
    page::{FILES, ICON, html},
    preview_cache::{BLOCK_BYTES, insert},
    tar_download::header_bytes,
};
use p2p_protocol::PeerId;
use tar::{EntryType, Header};

#[test]
fn names_of_any_length_keep_their_bytes() {
    for length in [10, 100, 101, 511, 512] {
        let path = format!("{:x<length$}", r"a:b/..\c");
        let target = "t".repeat(length);
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Symlink);
        header.set_size(0);
        let bytes = header_bytes(header, &path, target.as_bytes());
        let mut archive = tar::Archive::new(&bytes[..]);
        let entry = archive.entries().unwrap().next().unwrap().unwrap();
        assert_eq!(entry.path_bytes(), path.as_bytes());
        assert_eq!(entry.link_name_bytes().unwrap(), target.as_bytes());
    }
}

#[test]
fn names_sort_as_people_expect() {
    let names = ["0", "9", "010", "a", "A2.jpg", "a10.jpg", "Äpfel", "a\u{308}rger", "azur", "b", "写真"];
    assert!(names.map(natural_key).is_sorted());
}

#[test]
fn shares_sum_to_the_number_of_copies() {
    let peers: Vec<PeerId> = (0..8).map(|_| PeerId::random()).collect();
    let shares = keyspace_shares(&peers, 3);
    let all: f64 = shares.iter().map(|place| place.share).sum();
    assert!((all - 3.0).abs() < 1e-9 && shares.iter().all(|place| (0.0..1.0).contains(&place.at)));
    assert!(
        keyspace_shares(&peers[..2], 3).iter().all(|place| place.share == 1.0),
        "with fewer peers than copies, each holds everything"
    );
}

#[test]
fn event_uses_server_sent_event_format() {
    let event = event("update", &"a\nb");
    assert_eq!(event, "event: update\ndata: \"a\\nb\"\n\n");
}

#[test]
fn dashboard_is_small_and_self_contained() {
    let bytes: usize = FILES.iter().map(|(_, content)| content.len()).sum();
    assert!(bytes < 425_000, "{bytes}");
    let (page, policy) = html(crate::page::DASHBOARD, "/scripts");
    assert!(!page.contains("rel=\"stylesheet\"") && page.contains(ICON) && policy.contains("sha256-"), "{page}");
    assert!(!page.contains(" style=") && !page.contains(" onclick="), "the policy forbids it");
    for (name, content) in FILES {
        let elsewhere = String::from_utf8_lossy(content).replace("http://www.w3.org/2000/svg", "");
        let elsewhere = elsewhere.replace("placeholder: 'https://home.example.org'", "");
        assert!(!elsewhere.contains("http://") && !elsewhere.contains("https://"), "{name}");
    }
}

#[test]
fn oldest_items_make_space() -> io::Result<()> {
    let directory = tempfile::tempdir()?;
    let paths = [0, 1, 2, 3, 4].map(|item| directory.path().join(format!("cache/7/{item}")));
    paths.iter().try_for_each(|path| insert(path, &[0; 5000], 5 * BLOCK_BYTES))?;
    assert_eq!(paths.map(|path| path.exists()), [false, false, false, true, true]);
    Ok(())
}
