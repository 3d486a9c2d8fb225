//! A broken invariant fails a test, even in a task that nothing waits for.

use std::{cmp::Ordering, env, process::Command};

use p2p_node::net::simulated::{LinkProfile, SimulatedNetwork, Topology};
use p2p_protocol::catalogue::{EntryVersions, RetainedVersion};

const IS_CHILD: &str = "P2P_TEST_BREAK_INVARIANT";

#[tokio::test]
#[ignore = "started by broken_invariant_in_a_task_fails_the_test"]
async fn child() {
    if env::var_os(IS_CHILD).is_none() {
        return;
    }
    let _network = SimulatedNetwork::new(1, Topology::Full, LinkProfile::LAN);
    let below_its_floor = RetainedVersion { version: 1, floor: 2, value: () };
    let merge = async move { EntryVersions::<()>::default().merge(below_its_floor, |()| Ordering::Equal) };
    let _ignored = tokio::spawn(merge).await;
}

#[test]
fn broken_invariant_in_a_task_fails_the_test() {
    let mut child = Command::new(env::current_exe().expect("it runs"));
    let output =
        child.args(["--exact", "assertions::child", "--ignored"]).env(IS_CHILD, "1").output().expect("it runs");
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success(), "{output:?}");
    assert!(stderr.contains("assertions::child: ") && stderr.contains("the highest version of an entry"), "{stderr}");
}
