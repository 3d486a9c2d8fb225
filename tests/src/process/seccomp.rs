//! Applies the packaged systemd unit's system call filter to test daemons. A forbidden call kills the daemon and so
//! fails the test.
//!
//! `systemd-analyze` expands groups such as `@system-service`. If it is not installed, daemons run unfiltered.

use std::{
    collections::BTreeSet,
    io,
    process::{Child, Command},
    sync::LazyLock,
    thread,
};

use seccompiler::{BpfProgram, TargetArch, apply_filter, compile_from_json};
use serde_json::json;

const UNIT: &str = include_str!("../../../packaging/systemd/p2p-node.service");

static FILTER: LazyLock<Result<BpfProgram, String>> = LazyLock::new(|| compile_filter(&allowed_calls(UNIT)?));

/// Starts `command` under the filter.
///
/// # Errors
/// Fails if the filter cannot be applied or the command cannot be started.
pub fn spawn_confined(command: &mut Command) -> io::Result<Child> {
    let Ok(filter) = &*FILTER else { return command.spawn() };
    // A child inherits the filter of the thread that starts it. `pre_exec` would need a fork of the whole test process.
    thread::scope(|scope| {
        let spawner = scope.spawn(|| apply_filter(filter).map_err(io::Error::other).and_then(|()| command.spawn()));
        spawner.join().expect("spawning does not panic")
    })
}

/// Returns the reason why the filter is unavailable, if it is.
pub fn skip_reason() -> Option<String> {
    FILTER.as_ref().err().cloned()
}

/// Returns the calls that a unit's `SystemCallFilter=` lines allow. Later lines override earlier ones
/// (systemd.exec(5)).
fn allowed_calls(unit: &str) -> Result<BTreeSet<String>, String> {
    let output = Command::new("systemd-analyze").args(["--no-pager", "syscall-filter"]).output();
    let output = output.map_err(|error| format!("needs systemd-analyze: {error}"))?;
    let groups = String::from_utf8_lossy(&output.stdout).into_owned();
    // systemd always allows this group.
    let mut allowed = expand_group(&groups, "@default");
    if allowed.is_empty() {
        return Err("systemd-analyze names no groups of system calls".to_owned());
    }
    for line in unit.lines().filter_map(|line| line.strip_prefix("SystemCallFilter=")) {
        let (forbids, names) = line.strip_prefix('~').map_or((false, line), |names| (true, names));
        let named: BTreeSet<String> = names.split_whitespace().flat_map(|name| expand_group(&groups, name)).collect();
        if forbids { allowed.retain(|call| !named.contains(call)) } else { allowed.extend(named) }
    }
    Ok(allowed)
}

/// Expands a group or call name to system calls. In `groups`, each group name is followed by its indented members,
/// which may be groups too.
fn expand_group(groups: &str, name: &str) -> BTreeSet<String> {
    if !name.starts_with('@') {
        return BTreeSet::from([name.to_owned()]);
    }
    let members = groups.lines().skip_while(|line| *line != name).skip(1).take_while(|line| line.starts_with(' '));
    members
        .map(str::trim)
        .filter(|member| !member.starts_with('#'))
        .flat_map(|member| expand_group(groups, member))
        .collect()
}

fn compile_filter(calls: &BTreeSet<String>) -> Result<BpfProgram, String> {
    let target = TargetArch::try_from(std::env::consts::ARCH).map_err(|error| error.to_string())?;
    let compile = |calls: &[&String]| {
        let rules: Vec<_> = calls.iter().map(|call| json!({ "syscall": call })).collect();
        let filter = json!({"daemon": {"mismatch_action": "kill_process", "match_action": "allow", "filter": rules}});
        let programs = compile_from_json(filter.to_string().as_bytes(), target);
        programs.map_err(|error| error.to_string())?.remove("daemon").ok_or_else(|| "no filter was made".to_owned())
    };
    // Some calls exist only on other architectures.
    let known: Vec<&String> = calls.iter().filter(|call| compile(&[call]).is_ok()).collect();
    compile(&known)
}
