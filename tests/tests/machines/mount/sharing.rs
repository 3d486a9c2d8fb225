//! Tests two machines that mount the same names.

use p2p_tests::process::{Cluster, UserHome};

use super::{mount_store, python::Python, wait_for_message};
use crate::NODE;

pub fn two_machines() -> Result<(), String> {
    let mut cluster = Cluster::start_with(NODE, 2, |index, options| {
        options.arguments(["--label", ["desk", "lap"][index], "--replicas", "2"])
    });
    let lap = UserHome::new(cluster.nodes.remove(1), "");
    let desk = UserHome::new(cluster.nodes.remove(0), "mkdir docs; echo first >docs/f");
    let _desk_mount = mount_store(&desk, &[]);
    let lap_mount = mount_store(&lap, &[]);
    let on_lap = Python::start(&lap);

    changes_appear(&desk, &on_lap);
    on_lap.run("fails('EROFS', write, 'Store/notes/f', b'lap'); fails('EROFS', os.mkdir, 'Store/notes/d')");
    wait_for_message(&lap_mount, "desk");
    lap.text("release notes");
    on_lap.wait_for("write('Store/notes/f', b'lap')");
    desk.wait_for("grep -x lap Store/notes/f");
    two_way(&desk, &on_lap);
    Ok(())
}

fn changes_appear(desk: &UserHome, on_lap: &Python) {
    on_lap.run("same(ls('Store'), '')");
    desk.shell("mkdir Store/notes; cd Store/notes; touch gone stays; printf 'the old text' >f");
    on_lap.wait_for("same(os.path.getsize('Store/notes/f'), 12)");
    on_lap.run(
        "inodes = lambda: [os.stat(path).st_ino for path in ['Store/notes', 'Store/notes/stays']]
        before = inodes()
        same(ls('Store/notes'), 'f gone stays')
        fails('ENOENT', os.stat, 'Store/notes/added')
        old = open('Store/notes/f', 'rb')",
    );
    desk.shell("cd Store/notes; rm gone; touch added; printf new >f");
    on_lap.wait_for(
        "same(read('Store/notes/f'), b'new')
        os.stat('Store/notes/added')
        fails('ENOENT', os.stat, 'Store/notes/gone')
        same(ls('Store/notes'), 'added f stays')",
    );
    on_lap.run(
        "same(old.read(), b'the old text')
        same(read('Store/notes/f'), b'new')
        old.close()
        same(inodes(), before)",
    );
}

fn two_way(desk: &UserHome, on_lap: &Python) {
    desk.text("sync --two-way docs");
    on_lap.wait_for(r"same(read('Store/docs/f'), b'first\n')");
    on_lap.run("write('Store/docs/l', b'lap')");
    desk.wait_for("echo desk >Store/docs/d");
    desk.wait_for_docs("d=desk f=first l=lap");

    on_lap.run("file = open('Store/docs/f', 'r+b', buffering=0); file.write(b'FIRST')");
    desk.shell("echo second >Store/docs/f; touch Store/docs/later");
    on_lap.wait_for("os.stat('Store/docs/later')");
    on_lap.run("file.close()");
    on_lap.wait_for(
        r"sides = [read(entry.path) for entry in os.scandir('Store/docs') if entry.name.startswith('f')]
        same(sorted(sides), [b'FIRST\n', b'second\n'])",
    );
    desk.wait_for(r#"[ "$(sort docs/f* | xargs)" = 'FIRST second' ]"#);
    assert_eq!(desk.fields("conflicts docs", &["path"]), ["f"]);
}
