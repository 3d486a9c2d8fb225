//! Tests that the churn report of a sampled network is deterministic and accurate.

use p2p_simulator::churn::{ChurnPlan, expected_losses, run};

fn value(printed: &str, name: &str) -> f64 {
    let line = printed.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} in:\n{printed}"))
}

/// Returns a plan with 140 nodes, so that each knows only some of the others.
fn plan() -> ChurnPlan {
    ChurnPlan { days: 1, chunks: 140_000, ..ChurnPlan::new(140) }
}

#[test]
fn report_is_determined_by_the_seed() {
    let plan = ChurnPlan { nodes: 40, chunks: 400_000, adds_a_day: 20.0, ..plan() };
    let printed = run(&plan);
    assert_eq!(printed, run(&plan));
    assert_ne!(printed, run(&ChurnPlan { seed: 2, ..plan.clone() }));
    let first: Vec<&str> = printed.lines().filter_map(|line| line.split('=').next()).take(10).collect();
    let names = [
        "lost",
        "lost_expected",
        "repair_p50_s",
        "repair_p99_s",
        "moved_per_lost",
        "restart_bytes",
        "manifest_bytes_per_node_day",
        "audit_bytes_per_node_day",
        "gossip_bytes_per_node_day",
        "lookups_per_node_day",
    ];
    assert_eq!(first, names);
    assert_eq!(value(&printed, "lost"), 0.0);
    assert!(value(&printed, "manifest_bytes_per_node_day") > 0.0 && value(&printed, "audit_bytes_per_node_day") > 0.0);
}

#[test]
fn departures_move_only_the_lost_bytes() {
    let quiet =
        ChurnPlan { restarts_a_day: 0.0, sleepers: 0.0, wipes_a_day: 0.0, full_a_day: 0.0, adds_a_day: 0.0, ..plan() };
    let printed = run(&ChurnPlan { departures_a_day: 6.0, joins: 0.0, ..quiet });
    assert_eq!((value(&printed, "departed"), value(&printed, "lost")), (6.0, 0.0));
    let moved = value(&printed, "moved_per_lost");
    assert!((0.95..=1.05).contains(&moved), "{printed}");
    assert_eq!(value(&printed, "moved_to_joiners_gib") + value(&printed, "moved_for_absences_gib"), 0.0);
    assert!(value(&printed, "repair_p50_s") >= 900.0);
}

#[test]
fn expected_losses_match_the_markov_model() {
    // With three copies, one failure per ten days and a repair time of a tenth of a day, the loss rate per chunk and
    // day is 3 × 0.1 × 0.01².
    let expected = expected_losses(1e6, 10.0, 3, 0.1, 0.1);
    assert!((expected / (1e7 * 3.0 * 0.1 * 1e-4) - 1.0).abs() < 1e-9, "{expected}");
    assert_eq!(expected_losses(10.0, 1.0, 1, 0.5, 7.0), 5.0, "a single copy is lost with its node");
}
