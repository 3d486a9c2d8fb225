//! Tests SQLite databases that are written in a mount and in a two-way folder, while both machines sync the name and
//! processes are killed.

use p2p_tests::process::{Cluster, UserHome};

use super::{mount_store, python::Python};
use crate::NODE;

/// Python helpers for the test. Each database has one writer, which counts its commits in a file outside the store.
const HELPERS: &str = r#"import glob, shutil, sqlite3, tempfile, threading, time
    MODES = ['wal', 'delete', 'truncate']
    def committed(name):
        return os.path.getsize(f'{name}.count') if os.path.exists(f'{name}.count') else 0
    def write_rows(folder, name, mode):
        while True:
            try:
                db = sqlite3.connect(f'{folder}/{name}', isolation_level=None)
                db.execute(f'pragma journal_mode={mode}')
                db.execute('pragma wal_autocheckpoint=16')
                db.execute('create table if not exists t(n integer primary key, x unique)')
                while True:
                    db.execute('insert or ignore into t values (?, randomblob(3000))', [committed(name)])
                    write(f'{name}.count', b'.', 'ab')
                    time.sleep(random.choice([0.02, 0.02, 0.7]))
            except sqlite3.OperationalError:
                db.close()
    def start(folder, prefix):
        for mode in MODES:
            threading.Thread(target=write_rows, args=(folder, f'{prefix}-{mode}.db', mode), daemon=True).start()
    def progress(prefix):
        goals = {f'{prefix}-{mode}.db': committed(f'{prefix}-{mode}.db') + 3 for mode in MODES}
        while any(committed(name) < goal for name, goal in goals.items()):
            time.sleep(0.02)
    def rows(folder, name):
        # Opening it in place would be a second writer's change.
        with tempfile.TemporaryDirectory(dir='.') as copy:
            for path in glob.glob(f'{folder}/{name}*'):
                shutil.copy(path, copy)
            db = sqlite3.connect(f'{copy}/{name}')
            same(db.execute('pragma integrity_check').fetchall(), [('ok',)])
            return db.execute('select count(*) from t').fetchone()[0]"#;

fn python(home: &UserHome) -> Python {
    let python = Python::start(home);
    python.run(HELPERS);
    python
}

pub fn one_writer() -> Result<(), String> {
    let mut cluster = Cluster::start_with(NODE, 2, |index, options| {
        options.arguments(["--label", ["desk", "lap"][index], "--replicas", "2"])
    });
    let lap = UserHome::new(cluster.nodes.remove(1), "");
    let desk = UserHome::new(cluster.nodes.remove(0), "mkdir docs; echo first >docs/f");
    let mut homes = [desk, lap];
    for home in &mut homes {
        home.text("sync --two-way docs");
        home.node.keep_addresses();
    }
    let _mount = mount_store(&homes[0], &[]);
    let places = [("Store/docs", "mount"), ("docs", "folder")];

    for killed in 0..homes.len() {
        let writers = [python(&homes[0]), python(&homes[1])];
        let progress = || {
            for (writer, (_, prefix)) in writers.iter().zip(places) {
                writer.run(&format!("progress('{prefix}')"));
            }
        };
        for (writer, (folder, prefix)) in writers.iter().zip(places) {
            writer.run(&format!("start('{folder}', '{prefix}')"));
        }
        progress();
        homes[1].wait_for("test -s docs/mount-wal.db");
        homes[0].wait_for("test -s docs/folder-wal.db");
        homes[killed].node.kill();
        homes[killed].node.restart();
        progress();
        let pids = writers.each_ref().map(Python::pid);
        // Dropping the writers kills them, possibly in the middle of a transaction.
        drop(writers);
        for pid in pids {
            homes[0].wait_for(&format!("test ! -e /proc/{pid}"));
        }
    }

    let readers = [python(&homes[0]), python(&homes[1])];
    for (writer, (_, prefix)) in homes.iter().zip(places) {
        for mode in ["wal", "delete", "truncate"] {
            let name = format!("{prefix}-{mode}.db");
            let committed = writer.shell(&format!("stat -c %s {name}.count"));
            // A writer may have been killed after a commit but before counting it, so one extra row is allowed.
            let check = |folder| format!("assert rows('{folder}', '{name}') - {committed} in (0, 1)");
            readers[0].wait_for(&check("Store/docs"));
            readers.iter().for_each(|reader| reader.wait_for(&check("docs")));
        }
    }
    for home in &homes {
        home.text("sync docs");
        assert_eq!(home.fields("conflicts docs", &["path"]), [""; 0]);
        assert_eq!(home.shell("cd docs; ls | grep -e conflict -e 'mount.*-shm' || true"), "");
    }
    Ok(())
}
