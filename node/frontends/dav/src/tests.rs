//! WebDAV's conditions, locks and XML.

use crate::{
    conditions::parse_if,
    locks::{DavLock, DavLocks, MAX_LIFETIME},
    xml::{inner_xml, parse},
};
use tokio::time::Instant;

#[test]
fn if_header_is_parsed_or_refused() {
    let lists = parse_if(r#"</dav/a> (<urn:1> [W/"x"]) (Not <DAV:no-lock>) <http://h/dav/b>(["y"])"#).expect("valid");
    let lists: Vec<_> = lists.into_iter().map(|list| (list.tag, list.conditions)).collect();
    assert_eq!(lists[0], (Some("/dav/a"), vec![(true, "urn:1"), (true, "\"x\"")]));
    assert_eq!(
        lists[1..],
        [(Some("/dav/a"), vec![(false, "DAV:no-lock")]), (Some("http://h/dav/b"), vec![(true, "\"y\"")])]
    );
    for bad in ["", "(", "(<a>", "<a>", "(a)", "(Noé)", "(<a>) x"] {
        assert_eq!(parse_if(bad), None, "{bad}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_holds_in_any_unicode_form_until_it_expires() {
    let (locks, path) = (DavLocks::default(), |text: &str| Vec::from_iter(text.split('/').map(str::to_owned)));
    let (token, expires) = ("token".to_owned(), Instant::now() + MAX_LIFETIME);
    let lock = DavLock {
        token,
        path: path("a/\u{fc}"),
        is_deep: false,
        is_shared: false,
        owner: String::new(),
        expires,
        read: None,
    };
    locks.insert(&lock).expect("it is the first");
    assert!(locks.check(&path("a/u\u{308}"), false, &[]).is_err() && locks.check(&path("a"), true, &[]).is_err());
    assert!(locks.check(&path("a"), true, &["token"]).is_ok() && locks.check(&path("a/b"), true, &[]).is_ok());
    tokio::time::advance(MAX_LIFETIME).await;
    assert!(locks.check(&path("a"), true, &[]).is_ok());
}

#[test]
fn stored_xml_keeps_its_meaning_and_stays_inside_its_element() {
    let text =
        r#"<prop xmlns="DAV:" xmlns:x="urn:x"><x:a x:b="&quot;">&lt;/prop&gt;<!-- c --><d xmlns=""/></x:a></prop>"#;
    let inner = inner_xml(parse(text, "prop").expect("valid").root_element());
    assert_eq!(inner, r#"<a xmlns="urn:x" xmlns:a0="urn:x" a0:b="&quot;">&lt;/prop&gt;<d xmlns=""></d></a>"#);
    let deep = format!(r#"<prop xmlns="DAV:">{}"#, "<a>".repeat(20_000));
    for bad in [&*deep, r#"<!DOCTYPE prop [<!ENTITY a "b">]><prop xmlns="DAV:">&a;</prop>"#, "<prop/>"] {
        assert!(parse(bad, "prop").is_err());
    }
}
