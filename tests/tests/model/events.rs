//! The model test's events: steps that affect machines, their disks or the clock rather than a name.

use std::time::Duration;

use p2p_node::cluster::date;
use p2p_protocol::replication::GC_WAIT_GRACES;

use super::{
    SETTLE, World,
    invariants::{self, Verdict},
    record::{DAY, MachineImage},
    steps::Step,
};
use crate::machines::{GRACE, LABELS, LAPTOP, Machine, NEAR, REPAIR_DELAY, TRASH_PERIOD};

/// Kills the machine. It stays off until an operation or `heal` needs it.
pub async fn kill(world: &mut World, step: &Step) -> Verdict {
    world.machines.kill(step.machine).await;
    Ok(())
}

pub async fn restart(world: &mut World, step: &Step) -> Verdict {
    world.machines.kill(step.machine).await;
    world.machines.start(step.machine).await;
    Ok(())
}

pub async fn offline(world: &mut World, step: &Step) -> Verdict {
    world.machines.move_to(step.machine, step.machine + 1);
    Ok(())
}

/// Partitions the network, with the step's machine and the next machine on one side and the other two on the other.
pub async fn split(world: &mut World, step: &Step) -> Verdict {
    for machine in [step.machine, (step.machine + 1) % LABELS.len()] {
        world.machines.move_to(machine, step.machine + 1);
    }
    Ok(())
}

pub async fn online(world: &mut World, step: &Step) -> Verdict {
    world.machines.move_to(step.machine, 0);
    world.machines.start(step.machine).await;
    Ok(())
}

/// Suspends the machine for a night, like a closed laptop. It loses its connections, but keeps its in-memory state.
pub async fn sleep(world: &mut World, step: &Step) -> Verdict {
    offline(world, step).await?;
    world.wait(SETTLE).await;
    skip_date(world, DAY / 2);
    wait_repair(world, step).await?;
    online(world, step).await
}

/// Advances the wall-clock date, without advancing any machine's running time.
pub fn skip_date(world: &World, duration: Duration) {
    world.date.set(date::since_epoch() + duration);
}

/// Makes the machine's disk full until a restart or `heal`.
pub async fn fill_disk(world: &mut World, step: &Step) -> Verdict {
    world.machines.set_full(step.machine, true);
    Ok(())
}

/// Restarts the laptop with a capacity of 0. The step's machine is ignored.
pub async fn no_capacity(world: &mut World, step: &Step) -> Verdict {
    world.machines.remove_capacity(LAPTOP);
    restart(world, &Step { machine: LAPTOP, ..*step }).await
}

/// Restarts the laptop as a light machine. The step's machine is ignored.
pub async fn light(world: &mut World, step: &Step) -> Verdict {
    world.machines.settings(LAPTOP).role = p2p_node::settings::MachineRole::Light;
    restart(world, &Step { machine: LAPTOP, ..*step }).await
}

/// Restarts the machine as an archive.
pub async fn archive(world: &mut World, step: &Step) -> Verdict {
    world.machines.settings(step.machine).archive = Some(true);
    restart(world, step).await
}

pub async fn image(world: &mut World, step: &Step) -> Verdict {
    world.record.take_image(step.machine, world.machines.image(step.machine));
    Ok(())
}

/// Restores the machine's disk from its last image, or empties it if there is no image, and starts the machine offline.
pub async fn put_back(world: &mut World, step: &Step) -> Verdict {
    lose_disk(world, step.machine, world.record.images[step.machine].clone()).await?;
    offline(world, step).await?;
    world.machines.start(step.machine).await;
    Ok(())
}

/// Erases everything on the machine except its identity.
pub async fn wipe(world: &mut World, step: &Step) -> Verdict {
    lose_disk(world, step.machine, MachineImage::default()).await?;
    world.machines.start(step.machine).await;
    Ok(())
}

/// Replaces a machine's disk at a moment when that should lose no data: immediately if the machine reports "safe", and
/// otherwise after all faults have been healed.
async fn lose_disk(world: &mut World, machine: Machine, image: MachineImage) -> Verdict {
    if !(world.machines.is_running(machine) && world.machines.client(machine).is_safe().await) {
        reunite(world).await;
        invariants::after_healing(world, machine).await?;
    }
    world.record.put_back(machine, &image);
    world.machines.replace_disk(machine, image.disk).await;
    Ok(())
}

/// Wipes all other machines at once. Earlier data is no longer required to survive, but versions written from now on
/// must be complete.
pub async fn lose_others(world: &mut World, step: &Step) -> Verdict {
    let others = (0..LABELS.len()).filter(|other| *other != step.machine);
    for other in others.clone() {
        world.record.put_back(other, &MachineImage::default());
        world.machines.replace_disk(other, MachineImage::default().disk).await;
    }
    for other in others {
        world.machines.start(other).await;
    }
    world.record.lose_copies();
    Ok(())
}

pub async fn wait_repair(world: &mut World, _: &Step) -> Verdict {
    world.wait(REPAIR_DELAY + SETTLE).await;
    Ok(())
}

/// Waits long enough for unreferenced chunks to be freed, even if a machine is offline.
pub async fn wait_grace(world: &mut World, _: &Step) -> Verdict {
    world.wait(GRACE * (GC_WAIT_GRACES + 3)).await;
    Ok(())
}

pub async fn wait_trash(world: &mut World, step: &Step) -> Verdict {
    // Emptying the trash also waits for offline machines, so allow time for that.
    world.wait(TRASH_PERIOD + GRACE * GC_WAIT_GRACES).await;
    wait_grace(world, step).await
}

pub async fn wait_day(world: &mut World, step: &Step) -> Verdict {
    world.wait(DAY + DAY / 12).await;
    wait_grace(world, step).await
}

/// Ends all faults, and checks every invariant on the step's machine.
pub async fn heal(world: &mut World, step: &Step) -> Verdict {
    reunite(world).await;
    invariants::after_healing(world, step.machine).await
}

/// Ends all faults, and waits for the longest retry interval of a failed write.
pub async fn reunite(world: &mut World) {
    world.machines.set_link(NEAR);
    for machine in 0..LABELS.len() {
        world.machines.set_full(machine, false);
        world.machines.move_to(machine, 0);
        world.machines.start(machine).await;
    }
    world.wait(SETTLE * 12).await;
}
