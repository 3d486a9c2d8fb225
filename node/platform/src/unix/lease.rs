//! Uses file leases to detect whether a file is open for writing (fcntl(2), "Leases").

use std::{
    fs::File,
    io,
    os::fd::OwnedFd,
    thread,
    time::{Duration, Instant},
};

use rustix::io::Errno;

/// How long to wait for another program's lease. Linux revokes a lease after `fs.lease-break-time`, which is 45 s by
/// default.
const LEASE_PATIENCE: Duration = Duration::from_secs(50);
const LEASE_POLL: Duration = Duration::from_millis(10);

/// Retries a non-blocking `open` until another program, such as Samba, has released its lease (fcntl(2), "Leases").
pub(super) fn open_past_lease(open: impl Fn() -> Result<OwnedFd, Errno>) -> io::Result<File> {
    let began = Instant::now();
    loop {
        match open() {
            Err(Errno::WOULDBLOCK) if began.elapsed() < LEASE_PATIENCE => thread::sleep(LEASE_POLL),
            opened => return Ok(opened?.into()),
        }
    }
}

/// Returns whether any program has the file open or mapped for writing, or `None` if the system cannot tell. `file`
/// must be open for reading only.
#[cfg(target_os = "linux")]
pub fn has_writer(file: &File) -> Option<bool> {
    use std::os::fd::AsRawFd as _;

    use nix::libc;

    /// From `asm-generic/fcntl.h`. The crate `libc` lacks it for glibc.
    const F_SETSIG: libc::c_int = 10;
    #[allow(unsafe_code)] // Neither nix nor rustix has leases.
    let control = |command, argument: libc::c_int| {
        // SAFETY: the descriptor is open, and both commands take an integer.
        if unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } == 0 {
            Ok(())
        } else {
            Err(io::Error::last_os_error())
        }
    };
    // A writer that opens the file during the lease raises a signal. The default, SIGIO, would end the process, whereas
    // SIGURG is ignored.
    control(F_SETSIG, libc::SIGURG).ok()?;
    match control(libc::F_SETLEASE, libc::F_RDLCK) {
        Ok(()) => control(libc::F_SETLEASE, libc::F_UNLCK).ok().map(|()| false),
        Err(why) => (why.kind() == io::ErrorKind::WouldBlock && !is_share(file)).then_some(true),
    }
}

/// Returns whether the file is on NFS, CIFS or SMB2. These also refuse a lease that their server has not granted, so a
/// refusal does not prove that there is a writer.
#[cfg(target_os = "linux")]
fn is_share(file: &File) -> bool {
    rustix::fs::fstatfs(file).is_ok_and(|disk| [0x6969, 0xff53_4d42, 0xfe53_4d42].contains(&(disk.f_type as u32)))
}

/// Always returns `None`, because only Linux has leases.
#[cfg(not(target_os = "linux"))]
pub fn has_writer(_: &File) -> Option<bool> {
    None
}
