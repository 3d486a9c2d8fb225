//! The types in the library's root are frozen as of 0.3: a program may build each in full, and match all variants.
//!
//! If this file stops compiling, so do such programs. Undo the change to the type, and see `CONTRIBUTING.md`.

use std::{collections::BTreeMap, io, path::PathBuf, time::Duration};

use p2p_node::{AddOptions, Added, Changed, Error, Got, Kind, NodeError, Settings, Update};

/// Returns a function that takes a struct apart and builds it again, with exactly these fields. A type that the root
/// does not export is `_`.
macro_rules! rebuild {
    ($name:ident { $($field:ident: $type:ty,)+ }) => {
        |$name { $($field),+ }: $name| {
            $(let $field: $type = $field;)+
            $name { $($field),+ }
        }
    };
}

#[test]
fn each_struct_can_be_built_in_full() {
    let settings = rebuild!(Settings {
        data_dir: PathBuf,
        listen: Vec<_>,
        bootstrap: Vec<_>,
        mdns: bool,
        relay: Option<bool>,
        replicas: u8,
        keep_going: bool,
        append_only: bool,
        duty: _,
        scrub_period: Duration,
        trash_period: Duration,
        trash_unnamed: bool,
        capacity_bytes: Option<u64>,
        catalogue_entries: Option<usize>,
        network: Option<_>,
        label: _,
        http: Option<_>,
        http_origin: Vec<_>,
        gateway: _,
        gateway_timeout: Duration,
        metrics: _,
        share_listen: _,
        share_origin: Option<_>,
        log_format: _,
        group: Option<String>,
        mount_check: Option<PathBuf>,
        role: _,
        archive: Option<bool>,
        upload_rate: u64,
        download_rate: u64,
        on_alert: Option<_>,
        alert_url: Option<_>,
        heartbeat_url: Option<_>,
        desktop_alerts: bool,
        role_file: Option<PathBuf>,
        http_file: Option<PathBuf>,
        alert_url_file: Option<PathBuf>,
        warnings: Vec<String>,
    });
    let error = rebuild!(Error {
        kind: Kind,
        message: String,
        hint: Option<String>,
    });
    let options = rebuild!(AddOptions {
        name: Option<String>,
        replicas: Option<u8>,
        chunker: _,
        preserve: bool,
        no_preserve: bool,
        local: bool,
        wait: Option<u8>,
        keep: Option<u64>,
        encrypt: Option<_>,
        exclude: Vec<String>,
        one_file_system: bool,
        reread: bool,
        no_dereference: bool,
        keep_going: Option<bool>,
        allow_empty: bool,
        replace: bool,
        into: Option<String>,
        keep_both: bool,
        stage: bool,
    });
    let _added = rebuild!(Added {
        cid: String,
        key: Option<String>,
        path: String,
        size: u64,
        chunks: u64,
        chunks_new: u64,
        replicas: _,
        seconds: f64,
        warnings: Vec<String>,
        short: Option<String>,
        skipped: Vec<_>,
        notes: Vec<String>,
        stored_as: Option<String>,
        unmatched: Vec<String>,
        attributes: Option<String>,
    });
    let _changed = rebuild!(Changed {
        cid: String,
        name: String,
        version: u64,
        restored: Option<String>,
        warnings: Vec<String>,
        short: Option<String>,
    });
    let _got = rebuild!(Got {
        cid: String,
        path: String,
        size: u64,
        seconds: f64,
        chunks: u64,
        from: BTreeMap<String, u64>,
        labels: BTreeMap<String, String>,
        skipped: Vec<_>,
        aside: Option<String>,
        notes: Vec<String>,
        others: Vec<_>,
    });
    let _update = rebuild!(Update {
        event: String,
        cid: String,
        name: String,
        size: u64,
        publisher: String,
        publisher_label: Option<String>,
        version: u64,
        time: String,
        position: u64,
    });
    assert_eq!(settings(Settings::new(&std::env::temp_dir()).expect("an absolute path")).replicas, 3);
    assert_eq!(options(AddOptions::default()).name, None);
    assert_eq!(error(NodeError::NotClosed.into()).kind, Kind::Failed);
}

#[test]
fn each_kind_keeps_its_exit_code() {
    use Kind::{Failed, Incomplete, NoDaemon, NotFound, Refused, UnderReplicated, Usage};
    for kind in [Failed, Usage, NoDaemon, NotFound, UnderReplicated, Refused, Incomplete] {
        let code = match kind {
            Failed => 1,
            Usage => 2,
            NoDaemon => 3,
            NotFound => 4,
            UnderReplicated => 5,
            Refused => 6,
            Incomplete => 7,
        };
        assert_eq!(kind.exit_code(), code);
    }
}

#[test]
fn node_error_can_be_matched_in_full() {
    let path_in = |error: NodeError| match error {
        NodeError::Directory { path, why: io::Error { .. } }
        | NodeError::OtherNetwork { path, kept: String { .. }, wanted: String { .. } }
        | NodeError::UnknownNetwork { path, why: String { .. } }
        | NodeError::NoIdentity(path) => Some(path),
        NodeError::Opening
        | NodeError::SealedName(String { .. })
        | NodeError::Incomplete { versions: 0_u64.., examples: Vec::<String> { .. } }
        | NodeError::NotMoved(_)
        | NodeError::Copies(_)
        | NodeError::Rotation(_)
        | NodeError::LightArchive
        | NodeError::NotClosed
        | NodeError::Store(_)
        | NodeError::Identity(_)
        | NodeError::Net(_)
        | NodeError::Catalogue(_) => None,
    };
    assert_eq!(path_in(NodeError::NoIdentity("data".into())), Some(PathBuf::from("data")));
}
