//! Tests that content that is deleted early leaves no bytes in any data directory.

use std::{fs, time::Duration};

use p2p_tests::{
    nodes::machines::files_below,
    process::{Daemon, ScratchDir, wait::check, wait_until},
};

use super::shared_names::{change, machines, save, wait_for_text};

const SECRET: &str = "the combination is 19-44-07";
const LONG_TIMEOUT: Duration = Duration::from_mins(2);

fn has_secret(node: &Daemon) -> bool {
    let mut contents = files_below(node.data_dir()).into_iter().flat_map(fs::read);
    contents.any(|bytes| bytes.windows(SECRET.len()).any(|window| window == SECRET.as_bytes()))
}

#[test]
fn bytes_of_rm_now_are_overwritten_everywhere_also_on_a_machine_that_was_off() {
    let (mut cluster, work) = (machines(3, &["--gc-grace", "2s"]), ScratchDir::new("erasure"));
    save(&cluster[0], "kept", &work.join("kept"), "stays");
    save(&cluster[0], "mistake", &work.join("mistake"), SECRET);
    wait_until("all have it", LONG_TIMEOUT, || check(cluster.nodes.iter().all(has_secret), "one lacks it"));
    let thumbnails = cluster[1].data_dir().join("thumbnails");
    fs::create_dir_all(&thumbnails).unwrap();
    fs::write(thumbnails.join("of-the-mistake"), SECRET).unwrap();

    cluster.nodes[2].terminate();
    change(&cluster[0], &["rm", "--now", "mistake"]);
    cluster.nodes[2].restart();
    wait_until("none has it", LONG_TIMEOUT, || {
        let holders: Vec<_> = cluster.nodes.iter().map(has_secret).collect();
        check(!holders.contains(&true), format!("{holders:?}"))
    });
    wait_for_text(&cluster.nodes, "kept", "stays");
}
