//! Benchmarks the speed and memory of honest nodes under each denial-of-service attack.

use std::{
    thread,
    time::{Duration, Instant},
};

use p2p_tests::process::{
    ScratchDir,
    attacks::{ATTACKS, AttackFixture},
    timing::time_add_and_get,
};

use super::NODE;

pub fn attack_cost() {
    const BYTES: u64 = 32 << 20;
    const TIME: Duration = Duration::from_secs(15);
    let selected = std::env::var("ATTACK").ok();
    for (name, attack) in
        ATTACKS.into_iter().filter(|(name, _)| selected.as_ref().is_none_or(|selected| selected == name))
    {
        let work = ScratchDir::new("cost");
        let (fixture, mut seed) = (AttackFixture::new(NODE.for_benchmark(), &work), 10);
        let measure = |seed: &mut u64| {
            let started = Instant::now();
            time_add_and_get(&fixture.nodes[1], &work, BYTES, seed, || started.elapsed() > TIME)
        };
        let before = measure(&mut seed);
        // Real attackers use their own CPUs, so this thread and its children run at the lowest priority.
        let attack = || {
            let _ = rustix::process::nice(19);
            attack(&fixture)
        };
        let attackers = thread::scope(|scope| scope.spawn(attack).join().expect("join thread"));
        let during = measure(&mut seed);
        drop(attackers);
        let after = measure(&mut seed);
        let relative_speed = |index: usize| f64::midpoint(before[index], after[index]) / during[index];
        let peak = fixture.nodes.nodes.iter().map(|node| node.peak_memory()).max().unwrap_or_default() >> 20;
        println!(
            "attack={name} add_speed_of_quiet={:.2} get_speed_of_quiet={:.2} memory_peak_mib={peak}",
            relative_speed(0),
            relative_speed(1)
        );
    }
}
