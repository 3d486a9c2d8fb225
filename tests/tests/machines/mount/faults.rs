//! Tests the mount under faults: a killed daemon, a killed mount process, a power cut and a full disk.

use p2p_tests::{
    mount::Mount,
    process::{ScratchDir, UserHome, mounts::SmallDisk, utf8},
};
use rustix::process::Signal;

use super::{lone_home, mount_store, python::Python};
use crate::{NODE, disks::ext4};

/// The mount is killed once the daemon has gone, so only what it saved before then can be there.
pub fn orderly_stops() -> Result<(), String> {
    let mut home = lone_home("");
    home.run("mkdir docs").ok();
    for how in ["signal", "command"] {
        let mut mount = mount_store(&home, &[]);
        let python = Python::start(&home);
        python.run(&format!("file = open('Store/docs/{how}', 'wb', buffering=0); file.write(b'an interview')"));
        if how == "command" {
            home.run("stop").ok();
            home.node.kill();
        } else {
            home.node.terminate();
        }
        mount.stop(Signal::KILL);
        drop(python);
        home.node.restart();
        assert_eq!(home.text(&format!("cat docs/{how}")), "an interview");
    }
    Ok(())
}

pub fn kills() -> Result<(), String> {
    let mut home = lone_home("");
    let mut killed = mount_store(&home, &[]);
    let python = Python::start(&home);
    python.run(
        "os.mkdir('Store/docs')
        content = random.Random(1).randbytes(3 * MIB)
        write('Store/docs/film', content)
        inode = os.stat('Store/docs/film').st_ino
        film = open('Store/docs/film', 'rb')
        os.posix_fadvise(film.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        dirty = open('Store/docs/dirty', 'wb', buffering=0)
        dirty.write(content[1:])
        write('Store/docs/closed', b'closed')",
    );
    home.node.kill();
    python.begin("write('Store/docs/meanwhile', b'waited')");
    home.node.restart();
    python.finish();
    assert_eq!(home.text("cat docs/closed"), "closed");
    python.run(
        "same(film.read(), content)
        film.close()
        same(os.stat('Store/docs/film').st_ino, inode)
        dirty.write(b'after')
        dirty.close()",
    );
    home.text("rm docs/closed");
    python.wait_for("same(ls('Store/docs'), 'dirty film meanwhile')");

    // This open file keeps the mount point busy after the mount process is killed.
    python.run("synced = os.open('Store/docs/synced', os.O_CREAT | os.O_WRONLY); os.write(synced, b'synced')");
    python.run("os.fsync(synced)");
    killed.stop(Signal::KILL);
    python.run("fails('ENOTCONN', os.mkdir, 'Store/docs/d')");
    let mut mount = mount_store(&home, &[]);
    python.run(
        "same(read('Store/docs/dirty'), content[1:] + b'after')
        same(read('Store/docs/meanwhile'), b'waited')
        same(read('Store/docs/synced'), b'synced')",
    );

    assert!(home.node.terminate().0.success());
    python.run("fails('EIO', os.mkdir, 'Store/docs/d')");
    assert_eq!(mount.stop(Signal::INT).code(), Some(0));
    Ok(())
}

fn home_on(disk: &SmallDisk) -> UserHome {
    UserHome::new(disk.on(NODE.daemon().capacity("16MiB").arguments(["--replicas", "1"])).start(), "")
}

/// Mounts the store outside the disk's mount namespace, in which the daemon's other commands run.
fn mount_from(disk: &SmallDisk, home: &UserHome) -> Mount {
    let data_dir = disk.external_path().join("d");
    let directory = home.path("Store");
    Mount::spawn(NODE.command(["--data-dir", utf8(&data_dir), "mount", utf8(&directory)]), &directory)
}

pub fn disk() -> Result<(), String> {
    let images = ScratchDir::new("power");
    write_and_cut_power(&images)?;
    let disk = SmallDisk::image(&images.join("cut"))?;
    let home = home_on(&disk);
    let _mount = mount_from(&disk, &home);
    let python = Python::start(&home);
    python.run(
        "same(ls('Store/docs'), 'closed link synced')
        same(read('Store/docs/link'), random.Random(1).randbytes(MIB + 1))
        same(os.stat('Store/docs/closed').st_mode, 0o100600)
        same(read('Store/docs/synced'), b'synced')",
    );

    disk.shell("fallocate -l 1G ballast; dd if=/dev/zero of=rest bs=64k");
    python.run("fails('ENOSPC', write, 'Store/docs/synced', random.Random(2).randbytes(4 * MIB), 'ab')");
    python.run("same(read('Store/docs/synced', 0, 6), b'synced')");
    disk.shell("rm ballast rest; sync -f .");
    python.wait_for("write('Store/docs/later', b'fits')");
    home.node.wait_for_file("docs/later", Some("fits"));

    // This write exceeds the store's configured capacity, although it would fit on the disk.
    python.run("fails('ENOSPC', write, 'Store/docs/film', random.Random(3).randbytes(24 * MIB))");
    python.run("same(read('Store/docs/later'), b'fits')");
    Ok(())
}

/// Simulates a power cut by freezing a machine and copying its disk to the image `cut`, which then holds only the data
/// that was synced.
fn write_and_cut_power(images: &ScratchDir) -> Result<(), String> {
    let disk = ext4(images, "image", 256)?;
    let home = home_on(&disk);
    let _mount = mount_from(&disk, &home);
    let python = Python::start(&home);
    python.run(
        "os.mkdir('Store/docs')
        write('Store/docs/aside', random.Random(1).randbytes(MIB + 1))
        synced = os.open('Store/docs/synced', os.O_CREAT | os.O_WRONLY)
        os.write(synced, b'synced')
        os.fsync(synced)
        os.rename('Store/docs/aside', 'Store/docs/closed')
        os.symlink('closed', 'Store/docs/link')
        os.chmod('Store/docs/closed', 0o600)",
    );
    home.node.signal(Signal::STOP);
    home.shell(&format!("cd '{}'; cp --sparse=always image cut", images.path().display()));
    Ok(())
}
