//! Console access on Unix, through file descriptors and termios(3).

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, IsTerminal as _, Read as _, Write},
    os::{fd::AsFd as _, unix::fs::FileTypeExt as _},
    path::Path,
};

use rustix::{
    fs::FileType,
    termios::{LocalModes, OptionalActions, tcgetattr, tcsetattr},
};

/// The longest chain of symbolic links that Linux follows.
const MAX_LINKS: usize = 40;

/// Returns standard output without Rust's line buffering, so that large writes are not split.
pub fn raw_stdout() -> io::Result<Box<dyn Write + Send + Sync>> {
    Ok(Box::new(stdout_file()?))
}

/// Returns whether standard error shows ANSI colours.
pub fn enable_colours() -> bool {
    io::stderr().is_terminal()
}

/// Returns whether standard error is systemd's journal (systemd.exec(5)). That `JOURNAL_STREAM` is set is not enough,
/// because a service may have redirected its child's output.
pub fn is_journal() -> bool {
    let Ok(named) = std::env::var("JOURNAL_STREAM") else { return false };
    rustix::fs::fstat(io::stderr()).is_ok_and(|stat| named == format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// Whether standard input is a pipe, a file or a socket.
pub fn is_stdin_piped() -> bool {
    let kind = rustix::fs::fstat(std::io::stdin()).map(|stat| FileType::from_raw_mode(stat.st_mode));
    matches!(kind, Ok(FileType::Fifo | FileType::RegularFile | FileType::Socket))
}

/// Prompts on the terminal with echo turned off, and appends one line of at most `limit` bytes to `answer`.
pub fn ask_hidden(prompt: &str, limit: u64, answer: &mut String) -> io::Result<()> {
    let terminal = File::options().read(true).write(true).open("/dev/tty")?;
    let original = tcgetattr(&terminal)?;
    let mut hidden = original.clone();
    hidden.local_modes.remove(LocalModes::ECHO);
    let mut ask = || -> std::io::Result<()> {
        (&terminal).write_all(prompt.as_bytes())?;
        tcsetattr(&terminal, OptionalActions::Flush, &hidden)?;
        BufReader::new((&terminal).take(limit)).read_line(answer)?;
        Ok(())
    };
    let asked = ask();
    // Errors are ignored, because a closed terminal needs no restoring.
    let _ = tcsetattr(&terminal, OptionalActions::Flush, &original);
    let _ = (&terminal).write_all(b"\n");
    asked
}

/// Returns the file descriptor that a path such as `/dev/stdout` or `/dev/fd/3` names. In the daemon's process, the
/// same path would refer to a different file.
pub fn descriptor(path: &Path) -> Option<u32> {
    let table = Path::new("/dev/fd").canonicalize().ok()?;
    let follow = |link: &std::path::PathBuf| Some(link.parent()?.join(link.read_link().ok()?));
    let mut chain = std::iter::successors(std::path::absolute(path).ok(), follow).take(MAX_LINKS);
    let entry =
        chain.find(|path| path.parent().is_some_and(|parent| parent.canonicalize().is_ok_and(|is| is == table)))?;
    entry.file_name()?.to_str()?.parse().ok()
}

/// Whether `path` names a device or a pipe.
pub fn is_device(path: &Path) -> bool {
    path.metadata().is_ok_and(|found| !found.is_file() && !found.is_dir())
}

fn stdout_file() -> io::Result<File> {
    Ok(File::from(io::stdout().as_fd().try_clone_to_owned()?))
}

/// Flushes standard output if it is a disk.
pub fn sync_stdout() -> io::Result<()> {
    sync_device(&stdout_file()?)
}

/// Flushes an open device if it is a disk.
pub fn sync_device(device: &File) -> io::Result<()> {
    if device.metadata().is_ok_and(|found| found.file_type().is_block_device()) {
        crate::sync_file(device)
    } else {
        Ok(())
    }
}
