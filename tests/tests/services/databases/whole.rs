//! Tests that a real database which is added or read on its own has the content that SQLite would see.

use p2p_node::api::commands::cat::CatRequest;

use super::*;
use crate::advice::run;

/// Leaves `docs/x.db` with a log that its program has not applied, and `expected.db` as SQLite then recovers it.
fn crash(home: &Household, statements: &str) -> Vec<u8> {
    let python = "import os, sqlite3, sys; db = sqlite3.connect(sys.argv[1], isolation_level=None)";
    home.sh(
        NAS,
        &format!(
            r#"python3 -c "{python}; db.executescript(sys.argv[2]); os._exit(0)" x.db "{statements}"
            for file in x.db*; do cp $file ../expected${{file#x}}; done
            python3 -c "{python}; db.execute('select * from t').fetchall(); db.close()" ../expected.db"#
        ),
    );
    let [stored, expected] =
        ["docs/x.db", "expected.db"].map(|path| fs::read(home.machines.home(NAS, path)).expect("it exists"));
    assert!(stored != expected, "the log matters");
    expected
}

async fn cat(home: &Household, request: serde_json::Value) -> Vec<u8> {
    home.on(NAS)
        .command::<CatRequest>(request)
        .await
        .expect("it is read")
        .into_iter()
        .flat_map(|piece| piece.0)
        .collect()
}

#[tokio::test(start_paused = true)]
async fn every_single_file_has_the_committed_transactions_and_no_others() {
    let fill =
        "insert into t with n(i) as (select 1 union select i + 1 from n limit 500) select hex(zeroblob(900)) from n";
    for statements in [
        format!("pragma journal_mode = wal; create table t(x); pragma wal_checkpoint(truncate); {fill}"),
        format!("create table t(x); {fill}; pragma journal_mode = wal; delete from t; vacuum"),
        format!("create table t(x); {fill}; pragma cache_size = 10; begin; update t set x = x || 'unfinished'; {fill}"),
    ] {
        let mut home = Household::found(1).await;
        let expected = crash(&home, &statements);
        run(&mut home, NAS, "add ~/docs --name docs --encrypt").await;
        run(&mut home, NAS, "add ~/docs/x.db --name single").await;
        for reference in ["single", "docs/x.db", "docs@1/x.db"] {
            assert!(cat(&home, json!({ "reference": reference })).await == expected, "{reference}: {statements}");
        }
        let tail = json!({ "reference": "docs/x.db", "offset": expected.len() - 5000, "length": 4999 });
        assert!(cat(&home, tail).await == expected[expected.len() - 5000..expected.len() - 1], "{statements}");

        let client = home.on(NAS);
        let link = client.share("docs/x.db").await.expect("it is shared");
        let link = format!("{link}?download=1");
        let stored = fs::read(home.machines.home(NAS, "docs/x.db")).expect("it exists");
        for (login, path, content) in [
            (Login::Dashboard, "/content/docs/x.db", &expected),
            (Login::Friend, &link, &expected),
            (Login::Drive, "/dav/docs/x.db", &stored),
        ] {
            let body = client.http(login, &format!("GET {path}"), "").await.expect("it is served");
            assert!(body == String::from_utf8_lossy(content), "{path}: {statements}");
        }
    }
}
