//! Benchmarks a backup of a real tree and 1 GiB of random bytes on one machine, compared with running restic directly
//! on the folder.

use std::{fs, path::Path, time::Duration};

use p2p_tests::process::{Program, utf8};
use serde_json::Value;

use crate::{
    commands::{command, output, require, seconds, sync_disk},
    figures::{MIB, mebibytes, row, row_with_goal},
    input::{make_file, warm},
    network::Network,
    versions::{back_up, compare_space},
};

pub fn run(program: Program, tree: &Path, work: &Path) {
    require(&["restic"]);
    let [folder, ours, theirs] = ["folder", "ours", "theirs"].map(|name| work.join(name));
    output(command("cp", ["-a", utf8(tree), utf8(&folder)]));
    make_file(&folder.join("random"), 1024 * MIB);
    let mut network = Network::found(program, 1);
    let add = |network: &Network| output(network[0].command(["add", "--preserve", "--name", "docs", utf8(&folder)]));
    add(&network);
    // A restart resets the daemon's peak memory, so that the figure reflects the backup rather than the add.
    network.nodes[0].terminate();
    network.nodes[0].restart();
    let memory_at_rest = || {
        // After an idle period the store compacts its index, and then releases the memory that it used for that.
        for _ in 0..2 {
            network.settle_below(Duration::from_secs(30), 0.2);
        }
        mebibytes(network[0].resident_memory())
    };
    let at_rest = memory_at_rest();
    warm(&folder);

    let run = || -> Value {
        serde_json::from_str(&output(network[0].command(["backup", "run", "usb", "--json"]))).expect("JSON")
    };
    let beside_restic = |time: f64| {
        sync_disk();
        let baseline = seconds(|| back_up(&folder, &theirs));
        format!("{time:.2} / {baseline:.2} = {:.2}", time / baseline)
    };
    let password = work.join("password");
    fs::write(&password, "benchmark").expect("a writable folder");
    sync_disk();
    let first = seconds(|| {
        output(network[0].command(["backup", "add", "usb", utf8(&ours), "--password-file", utf8(&password)]));
        run()
    });
    let peak = mebibytes(network[0].peak_memory());
    row_with_goal("first backup / restic, s", beside_restic(first), "1.2");
    compare_space("  its size", &ours, &theirs, "1.1");
    row_with_goal("  more memory at the peak, MiB", format!("{:.0}", peak - at_rest), "400");
    let afterwards = memory_at_rest();
    row_with_goal(
        "  more at rest afterwards, MiB",
        format!("{afterwards:.0} - {at_rest:.0} = {:.0}", afterwards - at_rest),
        "20",
    );

    let verify = seconds(|| output(network[0].command(["backup", "verify", "usb"])));
    let check = ["--no-cache", "check", "--read-data", "--repo", utf8(&ours), "--password-file", utf8(&password)];
    let baseline = seconds(|| output(command("restic", check)));
    row_with_goal("verify / restic, s", format!("{verify:.2} / {baseline:.2} = {:.2}", verify / baseline), "1.1");

    let again = |title: &str| {
        let mut report = Value::Null;
        let time = seconds(|| report = run());
        row(&format!("{title} / restic, s; files read"), format!("{}; {}", beside_restic(time), report["read_files"]));
    };
    again("nothing changed");
    fs::write(folder.join("changed"), "changed").expect("a writable folder");
    add(&network);
    again("one file changed");
    drop(network);
    restore(program, &ours, &password, work);
}

fn restore(program: Program, repository: &Path, password: &Path, work: &Path) {
    let login = [utf8(repository), "--password-file", utf8(password)];
    let restored = work.join("restored");
    sync_disk();
    let arguments = ["--no-cache", "restore", "latest", "--target", utf8(&restored), "--repo"];
    let baseline = seconds(|| output(command("restic", arguments.iter().chain(&login))));
    sync_disk();
    let network = Network::found(program, 1);
    let time = seconds(|| output(network[0].command(["backup", "restore"].iter().chain(&login))));
    row_with_goal("whole restore / restic, s", format!("{time:.2} / {baseline:.2} = {:.2}", time / baseline), "3");
}
