//! Sandboxes a converter on Linux: seccomp blocks sockets, Landlock restricts file access, and resource limits bound
//! its memory, CPU time and output.
//!
//! None of this needs privileges or namespaces, so it works in containers and in the systemd units. All restrictions
//! are applied in the child process, so a unit that forbids one of these system calls kills the child and not the
//! daemon.
//!
//! Landlock needs Linux 5.13, and the seccomp filter needs a 64-bit processor. There is no sandbox on Windows and
//! macOS. A converter there has only a time limit, and ffmpeg is restricted to a fixed input format and no network
//! protocols.

use std::{env, io, path::Path, sync::LazyLock};

use landlock::{
    ABI, Access as _, AccessFs, BitFlags, PathBeneath, PathFd, Ruleset, RulesetAttr as _, RulesetCreatedAttr as _,
    RulesetError,
};
use p2p_node_platform::network::lower_thread_priority;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use seccompiler::{BpfProgram, TargetArch, apply_filter, compile_from_json};
use tokio::process::Command;

use crate::convert::{BACKGROUND_NICENESS, MAX_OUTPUT_BYTES, ThumbnailUrgency};

const LIMITS: [(Resource, u64); 4] = [
    // In bytes. Unlike a limit on the address space, this does not count the code of ffmpeg's two hundred libraries.
    (Resource::Data, 1 << 30),
    // In seconds. This also stops a converter that keeps running after the daemon was killed.
    (Resource::Cpu, 60),
    (Resource::Fsize, MAX_OUTPUT_BYTES),
    // A core dump would put the picture on the disk.
    (Resource::Core, 0),
];

/// Where programs and their libraries are installed.
const SYSTEM_PATHS: [&str; 12] = [
    "/bin",
    "/etc/ld.so.cache",
    "/gnu/store",
    "/home/linuxbrew/.linuxbrew",
    "/lib",
    "/lib64",
    "/nix/store",
    "/usr/bin",
    "/usr/lib",
    "/usr/lib64",
    "/usr/local/lib",
    "/usr/local/lib64",
];

/// A seccomp filter under which these system calls fail with `EPERM`. `io_uring_setup` is included because io_uring can
/// open sockets too.
const DENIED_CALLS: &str = r#"{"converter": {"mismatch_action": "allow", "match_action": {"errno": 1}, "filter": [
    {"syscall": "socket"}, {"syscall": "socketpair"}, {"syscall": "io_uring_setup"},
    {"syscall": "kill"}, {"syscall": "ptrace"}, {"syscall": "process_vm_readv"}, {"syscall": "process_vm_writev"}
]}}"#;

/// The compiled seccomp filter. `None` on 32-bit processors, for which it is not available.
static FILTER: LazyLock<Option<BpfProgram>> = LazyLock::new(|| {
    let processor = TargetArch::try_from(env::consts::ARCH).ok()?;
    compile_from_json(DENIED_CALLS.as_bytes(), processor).ok()?.remove("converter")
});

/// Restricts `command` to reading installed software and the directory `work`, and to writing only in `work`, as far as
/// the kernel supports this.
pub(crate) fn confine(command: &mut Command, program: &Path, work: &Path, urgency: ThumbnailUrgency) -> io::Result<()> {
    let program = program.canonicalize()?;
    let own_libraries = program.with_file_name("../lib");
    let mut allowed = Vec::new();
    for path in SYSTEM_PATHS.map(Path::new).into_iter().chain([&*program, &*own_libraries]) {
        if let Ok(opened) = PathFd::new(path) {
            allowed.push((opened, AccessFs::from_read(ABI::V3)));
        }
    }
    let plain_files = AccessFs::ReadFile | AccessFs::WriteFile | AccessFs::MakeReg | AccessFs::Truncate;
    allowed.push((PathFd::new(work).map_err(io::Error::other)?, plain_files));
    // Debian's ffmpeg may load OpenBLAS, which would reserve memory for each processor.
    command.env_clear().env("OPENBLAS_NUM_THREADS", "1");
    let filter = FILTER.as_ref();
    let enter = move || {
        if urgency == ThumbnailUrgency::Background {
            lower_thread_priority(BACKGROUND_NICENESS);
        }
        // Ignore failures of Landlock and seccomp, which an old kernel or a container's own filter may refuse.
        let _unsupported = restrict_files(&allowed);
        if let Some(filter) = filter {
            let _unsupported = apply_filter(filter);
        }
        for (resource, limit) in LIMITS {
            let limit = Some(limit.min(getrlimit(resource).current.unwrap_or(u64::MAX)));
            setrlimit(resource, Rlimit { current: limit, maximum: limit })?;
        }
        Ok(())
    };
    // SAFETY: `enter` only makes system calls with what was prepared above. It takes no lock and allocates nothing.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(enter);
    }
    Ok(())
}

fn restrict_files(allowed: &[(PathFd, BitFlags<AccessFs>)]) -> Result<(), RulesetError> {
    let mut rules = Ruleset::default().handle_access(AccessFs::from_all(ABI::V3))?.create()?;
    for (path, access) in allowed {
        rules = rules.add_rule(PathBeneath::new(path, *access))?;
    }
    rules.restrict_self()?;
    Ok(())
}
