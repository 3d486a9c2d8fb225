//! The gateway's choice of a format.

use crate::gateway::negotiation::GatewayFormat;
use p2p_node_content::export::CarOptions;
use p2p_node_daemon::error::Result;
use p2p_protocol::dag::{DagScope, EntityRange};

fn format(query: &str, accept: &str) -> Result<GatewayFormat> {
    let query = axum::extract::Query::try_from_uri(&format!("/?{query}").parse().expect("a URI")).expect("a query");
    GatewayFormat::negotiate(&query, Some(accept))
}

#[test]
fn query_overrides_accept_header() {
    let car =
        |scope, repeats| GatewayFormat::Car(CarOptions { scope, include_path: true, repeats, keeps_modes: false });
    for (query, accept, expected) in [
        ("", "text/html,*/*", GatewayFormat::Content),
        ("", "application/vnd.ipld.raw", GatewayFormat::Raw),
        ("format=tar", "application/vnd.ipld.raw", GatewayFormat::Tar),
        ("format=car", "", car(DagScope::All, false)),
        ("", "application/vnd.ipld.car; version=1; order=dfs; dups=y", car(DagScope::All, true)),
        ("car-dups=n", "application/vnd.ipld.car;dups=y", car(DagScope::All, false)),
        ("format=car&dag-scope=block", "", car(DagScope::Block, false)),
        ("format=car&dag-scope=entity", "", car(DagScope::Entity(EntityRange::WHOLE), false)),
        ("format=car&entity-bytes=-5:*", "", car(DagScope::Entity(EntityRange { first: -5, last: None }), false)),
        (
            "format=car&dag-scope=entity&entity-bytes=0:9",
            "",
            car(DagScope::Entity(EntityRange { first: 0, last: Some(9) }), false),
        ),
    ] {
        assert_eq!(format(query, accept).expect("it is understood"), expected, "{query} {accept}");
    }
    for wrong in ["format=zip", "format=car&dag-scope=x", "format=car&entity-bytes=5", "format=car&car-dups=x"] {
        assert!(format(wrong, "").is_err(), "{wrong}");
    }
    assert!(format("", "application/vnd.ipld.car;version=2").is_err());
}

#[test]
fn each_format_has_a_distinct_etag() {
    let cid = p2p_protocol::Cid::of(p2p_protocol::Codec::Raw, b"x");
    let forms = ["", "format=raw", "format=tar", "format=car", "format=car&car-dups=y", "format=car&entity-bytes=0:1"];
    let tags = forms.map(|query| format(query, "").expect("it is understood").etag(&cid));
    assert_eq!(tags.iter().collect::<std::collections::BTreeSet<_>>().len(), forms.len());
}
