//! Replays the inputs in `fuzz/seeds/`, which include those that once made a fuzz target fail.

use std::{fs, path::Path};

use p2p_tests::fuzzing;

#[test]
fn no_seed_makes_its_target_fail() {
    let seeds = Path::new(env!("CARGO_MANIFEST_DIR")).join("../fuzz/seeds");
    for (name, target) in [
        ("git_config", fuzzing::git_config as fn(&[u8])),
        ("git_objects", fuzzing::git_objects),
        ("database_log", fuzzing::database_log),
        ("friend", fuzzing::friend),
        ("patterns", fuzzing::patterns),
        ("pictures", fuzzing::pictures),
        ("webdav", fuzzing::webdav),
        ("yamux", fuzzing::yamux),
    ] {
        for seed in fs::read_dir(seeds.join(name)).expect("each target has seeds") {
            let path = seed.expect("a readable directory").path();
            println!("{}", path.display());
            target(&fs::read(path).expect("a readable seed"));
        }
    }
}
