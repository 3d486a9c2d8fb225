//! Tests the layout of a mount: the names at its top level, their earlier versions, and its read-only parts.

use p2p_tests::{drive::DriveClient, process::UserHome};

use super::{lone_home, mount_store, python::Python};

pub fn names_and_versions() -> Result<(), String> {
    let home = lone_home("mkdir -p docs/sub backup; echo 1 | tee note backup/.versions >docs/sub/f");
    home.text("add --name docs docs");
    home.shell("echo 2 >docs/sub/f");
    home.text("add --name docs docs");
    home.text("add --name secret --encrypt docs");
    home.text("add --name note note");
    home.text("add docs/sub");
    home.text("sync backup");
    let python = Python::start(&home);

    let mount = mount_store(&home, &[]);
    top(&home, &python);
    versions(&python);
    encrypted(&home, &python);
    read_only_names(&home, &python);
    drop(mount);
    references(&home, &python);
    Ok(())
}

fn top(home: &UserHome, python: &Python) {
    python.run(
        "same(ls('Store'), 'backup docs note secret')
        fails('EPERM', write, 'Store/beside', b'')
        fails('ENOTEMPTY', os.rmdir, 'Store/docs')
        os.rename('Store/note', 'Store/memo')
        same(read('Store/memo'), read('note'))
        os.remove('Store/memo')
        os.mkdir('Store/fresh')",
    );
    home.text("ls fresh");
    python.run("os.rmdir('Store/fresh'); same(ls('Store'), 'backup docs secret')");
    assert!(home.text("ls --removed").contains("fresh"));
}

fn versions(python: &Python) {
    python.run(
        r"from datetime import datetime
        same(ls('Store/docs'), 'sub')
        last = max(os.listdir('Store/docs/.versions'))
        datetime.strptime(last[:19], '%Y-%m-%dT%H:%M:%S')
        same(read('Store/docs/.versions/1/sub/f'), b'1\n')
        for version in ['2', 'today', last[:10], last]:
            same(read(f'Store/docs/.versions/{version}/sub/f'), b'2\n')
        for missing in ['.versions/99', '.versions/2001-01-01', '.versions/nonsense', 'sub/.versions']:
            fails('ENOENT', os.stat, f'Store/docs/{missing}')
        fails('EROFS', write, 'Store/docs/.versions/1/sub/f', b'x')
        fails('EROFS', os.remove, 'Store/docs/.versions/1/sub/f')
        same(ls('Store/backup'), '.versions')
        same(read('Store/backup/.versions'), b'1\n')",
    );
}

fn encrypted(home: &UserHome, python: &Python) {
    python.run(
        r"same(read('Store/secret/sub/f'), b'2\n')
        content = b'for my eyes only' * 100_000
        write('Store/secret/diary', content)
        write('Store/secret/diary', b'!', 'ab')
        write('diary', content + b'!')",
    );
    home.node.assert_serves("secret/diary", &home.path("diary"));
    let search = format!("grep -rlF 'for my eyes only' '{}' || true", home.node.data_dir().display());
    assert_eq!(home.shell(&search), "");
}

fn read_only_names(home: &UserHome, python: &Python) {
    let client = DriveClient::new(&home.node);
    assert_eq!(client.request("POST", "/restic/repository/?create=true", &[], b"").status, 200);
    assert_eq!(client.request("POST", "/restic/repository/config", &[], b"settings").status, 200);
    python.wait_for("same(read('Store/repository/config'), b'settings')");
    python.run(
        "fails('EROFS', os.remove, 'Store/repository/config')
        fails('EROFS', write, 'Store/repository/new', b'x')
        fails('EROFS', write, 'Store/backup/new', b'x')",
    );
}

fn references(home: &UserHome, python: &Python) {
    let mount = mount_store(home, &["docs@1"]);
    python.run(r"same(read('Store/sub/f'), b'1\n'); fails('EROFS', write, 'Store/new', b'x')");
    drop(mount);
    let mount = mount_store(home, &["--read-only"]);
    python.run(r"same(read('Store/docs/sub/f'), b'2\n'); fails('EROFS', os.mkdir, 'Store/docs/new')");
    drop(mount);
    let mount = mount_store(home, &["docs"]);
    python.run(r"same(ls('Store'), 'sub'); same(read('Store/.versions/1/sub/f'), b'1\n')");
    drop(mount);
    let _mount = mount_store(home, &["docs/sub"]);
    python.run("same(ls('Store'), 'f'); write('Store/new', b'3')");
    assert_eq!(home.text("cat docs/sub/new"), "3");
}
