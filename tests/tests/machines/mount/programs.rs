//! Tests common programs in a mount. A second mount checks what they have stored.

use super::{lone_home, mount_store, python::Python};

const GIT: &str = "git config --global user.name test; git config --global user.email test@example.invalid
    git init -q --template= -b main Store/code/git; cd Store/code/git
    echo 1 >a; ln -s a link; install /dev/null run; git add .; git commit -qm first
    git checkout -qb topic; git mv run go; git commit -qm second
    git checkout -q main; echo 2 >>a; git commit -qam third; git merge -q --no-edit topic; git gc -q --prune=now";

/// A script that edits a file with vim. The `backupcopy` option selects whether vim overwrites the file or replaces it.
const VIM: &str = r#"mkdir Store/code/vim; cd Store/code/vim; echo text >letter; chmod 640 letter
    for copy in yes no; do
        vim.tiny -Nes -u NONE -i NONE --cmd "set backupskip= backupcopy=$copy updatecount=1" \
            -c "s/^/$copy /" -c wq letter </dev/null
    done"#;

const RSYNC: &str = "mkdir -p tree/sub tree/empty; seq 200000 >tree/sub/numbers; touch tree/gone; ln -s sub tree/link
    chmod 750 tree/sub; rsync -a tree Store/code
    rm tree/gone; echo more >>tree/sub/numbers; touch -d 2020-02-02 tree tree/sub tree/sub/numbers
    rsync -a --delete --inplace --no-whole-file tree Store/code";

pub fn everyday() -> Result<(), String> {
    let home = lone_home("");
    let mount = mount_store(&home, &[]);
    for script in ["mkdir Store/code", GIT, VIM, RSYNC] {
        home.shell(script);
    }
    let writer = Python::start(&home);
    let reader = Python::start(&home);
    for mode in ["delete", "wal"] {
        sqlite(mode, &writer, &reader);
    }

    drop(mount);
    let _mount = mount_store(&home, &[]);
    assert_eq!(home.shell("cd Store/code/git; git fsck --strict >&2; git status -s; git rev-list --count main"), "4");
    assert_eq!(home.shell("cd Store/code/vim; ls -A; cat letter; stat -c %a letter"), "letter\nno yes text\n640");
    assert_eq!(home.shell("rsync -a --checksum --delete --dry-run --itemize-changes tree Store/code"), "");
    reader.run(
        "same(ls('Store/code'), 'delete.db git tree vim wal.db')
        for mode in ['delete', 'wal']:
            db = sqlite3.connect(f'Store/code/{mode}.db')
            same(value('pragma integrity_check'), 'ok')
            same(value('select count(*) from t'), 5)
            db.close()",
    );
    Ok(())
}

fn sqlite(mode: &str, writer: &Python, reader: &Python) {
    let connect = format!(
        "import sqlite3
        db = sqlite3.connect('Store/code/{mode}.db', isolation_level=None, timeout=0)
        value = lambda query: db.execute(query).fetchall()[0][0]
        same(value('pragma journal_mode={mode}'), '{mode}')"
    );
    writer.run(&connect);
    reader.run(&connect);
    writer.run(
        "db.execute('create table t(x)')
        for _ in range(5):
            db.execute('insert into t values (randomblob(20000))')
        db.execute('begin')
        db.execute('delete from t')",
    );
    reader.run(
        "same(value('select count(*) from t'), 5)
        try:
            db.execute('begin immediate')
        except sqlite3.OperationalError as error:
            same(str(error), 'database is locked')
        assert not db.in_transaction
        db.close()",
    );
    writer.run("db.execute('rollback'); db.execute('vacuum'); db.close()");
}
