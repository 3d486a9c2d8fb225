//! Pins the JSON of every response field by field, because scripts and other versions read it.

use std::collections::BTreeMap;

use p2p_node_daemon::{
    error::{Error, Kind},
    report::{
        AddOptions, Added, CatalogueLine, Changed, ChunkerChoice, ConfirmedCopies, DirectoryLine, DiskState,
        DiskStatus, DrainReport, EntryKind, GcReport, Got, LocalChunk, ManifestCheck, NetworkMember, NetworkReport,
        PeerLine, PinReport, PinnedBy, PlacementLine, ProgressReport, ReplicationStatus, StatCopies, StatReport,
        StatusReport, TaskReport, TransferTotals, UnpinReport, Update, VerifyDagReport, VerifyReport, VersionLine,
    },
};
use serde::{Serialize, de::DeserializeOwned};

use super::wire::{ApiEvent, WirePath};
use crate::commands::{
    add::AddRequest,
    get::GetRequest,
    pin::{PinRequest, UnpinRequest},
    rm::RmRequest,
    stat::StatPart,
    watch::WatchRequest,
};

/// Asserts that `value` serialises to `json` and round-trips.
#[track_caller]
fn golden<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(value: &T, json: &str) {
    assert_eq!(serde_json::to_string(value).expect("it encodes"), json);
    assert_eq!(&serde_json::from_str::<T>(json).expect("it is read back"), value);
}

/// Asserts that `json` is read as a `T` and written again unchanged, for the types that have no literal.
#[track_caller]
fn round_trips<T: Serialize + DeserializeOwned>(json: &str) {
    let value: T = serde_json::from_str(json).expect("it is read");
    assert_eq!(serde_json::to_string(&value).expect("it encodes"), json);
}

#[test]
fn add_and_get() {
    let plain = r#"{"cid":"c","path":"a.txt","size":1,"chunks":2,"chunks_new":3,"replicas":{"wanted":3,"min":2},"seconds":0.25}"#;
    round_trips::<Added>(plain);
    round_trips::<Added>(&plain.replace("0.25}", r#"0.25,"warnings":["w"],"short":"s"}"#));
    round_trips::<Added>(&plain.replace("0.25}", r#"0.25,"skipped":[{"path":"a/b","reason":"r"}],"notes":["n"]}"#));
    round_trips::<Got>(
        r#"{"cid":"c","path":"/p","size":1,"seconds":2.5,"chunks":3,"from":{"12D3":4},"labels":{"12D3":"nas"}}"#,
    );
}

#[test]
fn verify() {
    golden(
        &VerifyReport { chunks: 1, bytes: 2, damaged: 3, repaired: 4, missing: 5, seconds: 0.5, dag: None },
        r#"{"chunks":1,"bytes":2,"damaged":3,"repaired":4,"missing":5,"seconds":0.5}"#,
    );
    let dag = VerifyDagReport {
        cid: "c".into(),
        under_replicated: 6,
        wanted: 3,
        holders: BTreeMap::from([("12D3".to_owned(), 7)]),
        labels: BTreeMap::from([("12D3".to_owned(), "nas".to_owned())]),
        manifest: ManifestCheck::Differs,
        unlisted: 8,
        surplus: 9,
        lost_files: 0,
        lost: Vec::new(),
    };
    golden(
        &VerifyReport { chunks: 1, bytes: 2, damaged: 3, repaired: 4, missing: 5, seconds: 0.5, dag: Some(dag) },
        r#"{"chunks":1,"bytes":2,"damaged":3,"repaired":4,"missing":5,"seconds":0.5,"cid":"c","under_replicated":6,"wanted":3,"holders":{"12D3":7},"labels":{"12D3":"nas"},"manifest":"differs","unlisted":8,"surplus":9,"lost_files":0}"#,
    );
}

#[test]
fn stat() {
    let mut stat = StatReport {
        others: Vec::new(),
        cid: "c".into(),
        kind: EntryKind::Directory,
        size: 1,
        chunks: 2,
        replicas: StatCopies { wanted: 3, min: 1, max: 4 },
        holders: BTreeMap::from([("12D3".to_owned(), 2)]),
        labels: BTreeMap::new(),
        placement: None,
    };
    let head = r#"{"cid":"c","kind":"directory","size":1,"chunks":2,"replicas":{"wanted":3,"min":1,"max":4},"holders":{"12D3":2}"#;
    golden(&stat, &format!("{head}}}"));
    let row = PlacementLine { cid: "d".into(), size: 5, holders: vec!["a".into()], cached: vec!["b".into()] };
    let row_json = r#"{"cid":"d","size":5,"holders":["a"],"cached":["b"]}"#;
    golden(&StatPart::Placement(row.clone()), row_json);
    stat.placement = Some(vec![row]);
    stat.labels.insert("a".into(), "nas".into());
    golden(&stat, &format!(r#"{head},"labels":{{"a":"nas"}},"placement":[{row_json}]}}"#));
    golden(
        &LocalChunk { cid: "c".into(), size: 1, role: "cache".into(), wanted: 3 },
        r#"{"cid":"c","size":1,"role":"cache","wanted":3}"#,
    );
}

#[test]
fn gc_and_drain() {
    golden(
        &GcReport { chunks_freed: 1, bytes_freed: 2, kept_in_grace: 3, seconds: 0.5 },
        r#"{"chunks_freed":1,"bytes_freed":2,"kept_in_grace":3,"seconds":0.5}"#,
    );
    golden(
        &DrainReport {
            backups: Vec::new(),
            devices: Vec::new(),
            lost: Vec::new(),
            folders: Vec::new(),
            unsaved: Vec::new(),
            awaited: Vec::new(),
            draining: true,
            chunks: 1,
            bytes: 2,
            replicas: Some(ConfirmedCopies::new(3, 2)),
            seconds: 0.5,
        },
        r#"{"draining":true,"chunks":1,"bytes":2,"replicas":{"wanted":3,"min":2},"seconds":0.5}"#,
    );
}

#[test]
fn status_and_peers() {
    golden(
        &StatusReport {
            folders: Vec::new(),
            unpublished: Default::default(),
            notices: Vec::new(),
            peer_id: "12D3".into(),
            label: Some("nas".into()),
            listen: vec!["/ip4/127.0.0.1/tcp/1/p2p/12D3".into()],
            network: "main".into(),
            private: true,
            version: "0.1.0".into(),
            uptime: 1.5,
            peers: 1,
            known_peers: 2,
            chunks: 3,
            bytes: 4,
            disk_bytes: 2,
            capacity: 5,
            replication: ReplicationStatus {
                factor: 3,
                duty: 8,
                missing: 9,
                under_replicated: 6,
                in_flight: 7,
                eta_seconds: Some(1.5),
                copies: [(2, 1), (3, 7)].into(),
            },
            damaged: 10,
            transfers: TransferTotals { sent_bytes: 8, received_bytes: 9, requested_chunks: 2 },
            work: vec![TaskReport {
                name: "w".into(),
                title: None,
                state: "working".into(),
                done: 1,
                total: None,
                rate: Some(0.5),
                ..TaskReport::default()
            }],
            draining: true,
            cautious: true,
            catalogue_full: true,
            members: Vec::new(),
            catalogue: String::new(),
            indexing: false,
            unreadable_records: Vec::new(),
            complete: true,
            strangers: 11,
            alone: None,
            wrong_clock: None,
            role: Default::default(),
            cache_bytes: None,
            archives: Vec::new(),
            sites: Vec::new(),
            backups: Vec::new(),
            offers_archive: false,
            alerts: Vec::new(),
            receivers: Vec::new(),
            drill: None,
            recovery_file: None,
            safety: None,
            overview: None,
            machines: Vec::new(),
            identity: None,
            disk: Some(DiskStatus {
                state: DiskState::ReadOnly,
                writable: false,
                reason: None,
                free_bytes: 12,
                total_bytes: 13,
                errors: 14,
            }),
        },
        r#"{"peer_id":"12D3","label":"nas","listen":["/ip4/127.0.0.1/tcp/1/p2p/12D3"],"network":"main","private":true,"version":"0.1.0","uptime":1.5,"peers":1,"known_peers":2,"chunks":3,"bytes":4,"disk_bytes":2,"capacity":5,"replication":{"factor":3,"duty":8,"missing":9,"under_replicated":6,"in_flight":7,"eta_seconds":1.5,"copies":{"2":1,"3":7}},"damaged":10,"transfers":{"sent_bytes":8,"received_bytes":9,"requested_chunks":2},"work":[{"name":"w","state":"working","done":1,"total":null,"rate":0.5}],"draining":true,"cautious":true,"catalogue_full":true,"complete":true,"strangers":11,"disk":{"state":"read-only","writable":false,"free_bytes":12,"total_bytes":13,"errors":14},"unpublished":{"writes":0,"bytes":0},"role":"full","archives":[],"sites":[],"backups":[]}"#,
    );
    golden(
        &NetworkReport {
            left: Vec::new(),
            recovery_file: None,
            name: "home".into(),
            private: true,
            members: vec![NetworkMember {
                peer_id: "12D3".into(),
                label: Some("nas".into()),
                last_seen: "2026-01-02T03:04:05Z".into(),
                this: true,
            }],
            key_version: 1,
            shut_out: Vec::new(),
        },
        r#"{"name":"home","private":true,"members":[{"peer_id":"12D3","label":"nas","last_seen":"2026-01-02T03:04:05Z","this":true}],"key_version":1}"#,
    );
    round_trips::<PeerLine>(
        r#"{"peer_id":"12D3","addresses":["/ip4/1"],"latency":0.002,"agent":"p2p-node/0.1.0","source":"mdns","path":"direct"}"#,
    );
    round_trips::<PeerLine>(
        r#"{"peer_id":"12D3","addresses":["/ip4/1"],"latency":null,"agent":null,"source":"mdns","path":"direct"}"#,
    );
}

#[test]
fn ls_and_watch() {
    let plain = r#"{"name":"n","cid":"c","kind":"file","size":1,"publisher":"12D3","publisher_label":"nas","version":2,"updated":"2026-01-02T03:04:05Z"}"#;
    round_trips::<CatalogueLine>(plain);
    round_trips::<CatalogueLine>(&plain.replace(r#"Z"}"#, r#"Z","pinned":"name"}"#));
    round_trips::<DirectoryLine>(r#"{"name":"n","cid":"c","kind":"symlink","size":1}"#);
    round_trips::<Update>(
        r#"{"event":"added","cid":"c","name":"n","size":1,"publisher":"12D3","version":2,"time":"2026-01-02T03:04:05Z","position":3}"#,
    );
}

#[test]
fn rm_restore_and_history() {
    round_trips::<Changed>(r#"{"cid":"c","name":"n","version":2}"#);
    round_trips::<Changed>(r#"{"cid":"c","name":"n","version":2,"short":"s"}"#);
    let mut line = VersionLine {
        device: None,
        current: false,
        changes: None,
        path: None,
        moved_to: None,
        change: None,
        snapshot: false,
        name: "n".into(),
        version: 2,
        cid: "c".into(),
        kind: EntryKind::File,
        size: 1,
        publisher: "12D3".into(),
        publisher_label: None,
        time: "2026-01-02T03:04:05Z".into(),
        removed: false,
    };
    let plain =
        r#"{"name":"n","version":2,"cid":"c","kind":"file","size":1,"publisher":"12D3","time":"2026-01-02T03:04:05Z"}"#;
    golden(&line, plain);
    line.removed = true;
    golden(&line, &plain.replace(r#""}"#, r#"","removed":true}"#));
    golden(&RmRequest { now: false, references: vec!["a".into(), "b".into()] }, r#"{"references":["a","b"]}"#);
    golden(&WatchRequest { since: Some(7) }, r#"{"since":7}"#);
    assert_eq!(serde_json::from_str::<WatchRequest>("{}").expect("the position is optional"), WatchRequest::default());
}

#[test]
fn pin_and_unpin() {
    golden(
        &PinReport {
            cid: "c".into(),
            name: "n".into(),
            pinned: PinnedBy::Cid,
            size: 1,
            chunks: 2,
            bytes: 3,
            seconds: 0.5,
        },
        r#"{"cid":"c","name":"n","pinned":"cid","size":1,"chunks":2,"bytes":3,"seconds":0.5}"#,
    );
    golden(&UnpinReport { cid: "c".into(), name: Some("n".into()) }, r#"{"cid":"c","name":"n"}"#);
    golden(&UnpinReport { cid: "c".into(), name: None }, r#"{"cid":"c","name":null}"#);
    golden(&PinRequest { reference: "r".into() }, r#"{"reference":"r"}"#);
    golden(&UnpinRequest { reference: "r".into() }, r#"{"reference":"r"}"#);
}

#[test]
fn events_requests_and_failures() {
    golden(&ApiEvent::Result("id".to_owned()), r#"{"result":"id"}"#);
    golden(&ApiEvent::<String>::End {}, r#"{"end":{}}"#);
    golden(
        &ApiEvent::<String>::Progress(ProgressReport {
            pending_bytes: 0,
            bytes: 1,
            total_bytes: Some(2),
            chunks: 3,
            copies: 4,
            current: None,
        }),
        r#"{"progress":{"bytes":1,"total_bytes":2,"chunks":3,"copies":4,"current":null}}"#,
    );
    golden(
        &ApiEvent::<String>::Error(Error::new(Kind::UnderReplicated, "m").hint("h")),
        r#"{"error":{"kind":"under_replicated","message":"m","hint":"h"}}"#,
    );
    for (kind, name, code) in [
        (Kind::Failed, "failed", 1),
        (Kind::Usage, "usage", 2),
        (Kind::NoDaemon, "no_daemon", 3),
        (Kind::NotFound, "not_found", 4),
        (Kind::UnderReplicated, "under_replicated", 5),
        (Kind::Refused, "refused", 6),
    ] {
        golden(&kind, &format!("\"{name}\""));
        assert_eq!(kind.exit_code(), code);
    }
    golden(
        &AddRequest {
            path: WirePath("/a".into()),
            shown: "a".into(),
            options: AddOptions { chunker: ChunkerChoice::Fastcdc, replicas: Some(2), ..AddOptions::default() },
        },
        r#"{"path":"/a","shown":"a","options":{"name":null,"replicas":2,"chunker":"fastcdc","preserve":false,"local":false,"wait":null}}"#,
    );
    golden(
        &GetRequest {
            reference: "r".into(),
            output: None,
            directory: WirePath("/d".into()),
            force: false,
            merge: false,
            keep_going: false,
            umask: None,
            fresh: true,
        },
        r#"{"reference":"r","output":null,"directory":"/d","force":false,"fresh":true}"#,
    );
    golden(&ChunkerChoice::Size(1024), r#"{"size":1024}"#);
}
