//! Console access on Windows, through the standard handles and the console API.

#![allow(unsafe_code)]

use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, IsTerminal as _, Read as _, Write},
    os::windows::io::{AsHandle as _, AsRawHandle},
    path::{Component, Path, Prefix},
};

use windows_sys::Win32::{
    Storage::FileSystem::{FILE_TYPE_DISK, FILE_TYPE_PIPE, GetFileType},
    System::Console::{
        ENABLE_ECHO_INPUT, ENABLE_LINE_INPUT, ENABLE_PROCESSED_INPUT, ENABLE_VIRTUAL_TERMINAL_PROCESSING,
        GetConsoleMode, SetConsoleMode,
    },
};

use crate::win32::check;

/// Returns standard output without Rust's line buffering, so that large writes are not split.
pub fn raw_stdout() -> io::Result<Box<dyn Write + Send + Sync>> {
    if io::stdout().is_terminal() {
        // A console would interpret raw bytes in its code page, so use the standard library, which converts to UTF-16.
        return Ok(Box::new(io::stdout()));
    }
    Ok(Box::new(stdout_file()?))
}

/// Enables ANSI colours on standard error, and returns whether that succeeded.
pub fn enable_colours() -> bool {
    change_mode(&io::stderr(), |mode| mode | ENABLE_VIRTUAL_TERMINAL_PROCESSING).is_ok()
}

/// Returns whether standard error is systemd's journal, which is never the case on Windows.
pub fn is_journal() -> bool {
    false
}

/// Whether standard input is a pipe, a file or a socket.
pub fn is_stdin_piped() -> bool {
    matches!(file_type(&io::stdin()), FILE_TYPE_DISK | FILE_TYPE_PIPE)
}

/// Prompts on the console with echo turned off, and appends one line of at most `limit` bytes to `answer`. The prompt
/// and the answer must be ASCII.
pub fn ask_hidden(prompt: &str, limit: u64, answer: &mut String) -> io::Result<()> {
    let open = |name| File::options().read(true).write(true).open(name);
    let keyboard = open("CONIN$")?;
    let mut screen = open("CONOUT$")?;
    screen.write_all(prompt.as_bytes())?;
    let original =
        change_mode(&keyboard, |mode| (mode | ENABLE_LINE_INPUT | ENABLE_PROCESSED_INPUT) & !ENABLE_ECHO_INPUT)?;
    let asked = BufReader::new((&keyboard).take(limit)).read_line(answer);
    // Errors are ignored, because a closed console needs no restoring.
    let _ = change_mode(&keyboard, |_| original);
    let _ = screen.write_all(b"\r\n");
    asked.map(drop)
}

/// Returns the file descriptor that a path names. Windows has no such paths.
pub fn descriptor(_path: &Path) -> Option<u32> {
    None
}

/// Whether `path` names a device or a pipe, as `NUL` and `\\.\pipe\name` do. `\\.\C:\name` is a file.
pub fn is_device(path: &Path) -> bool {
    let path = std::path::absolute(path).unwrap_or_default();
    let Some(Component::Prefix(prefix)) = path.components().next() else { return false };
    matches!(prefix.kind(), Prefix::DeviceNS(name) if !name.as_encoded_bytes().ends_with(b":"))
}

fn stdout_file() -> io::Result<File> {
    Ok(File::from(io::stdout().as_handle().try_clone_to_owned()?))
}

/// Flushes standard output if it is a disk.
pub fn sync_stdout() -> io::Result<()> {
    sync_device(&stdout_file()?)
}

/// Flushes an open device if it is a disk.
pub fn sync_device(device: &File) -> io::Result<()> {
    if file_type(device) == FILE_TYPE_DISK { crate::sync_file(device) } else { Ok(()) }
}

fn file_type(file: &impl AsRawHandle) -> u32 {
    // SAFETY: the call takes any handle.
    unsafe { GetFileType(file.as_raw_handle()) }
}

/// Applies `change` to a console's mode, and returns the previous mode.
fn change_mode(console: &impl AsRawHandle, change: impl Fn(u32) -> u32) -> io::Result<u32> {
    let mut mode = 0;
    // SAFETY: the calls take any handle, and write only `mode`.
    unsafe {
        check(GetConsoleMode(console.as_raw_handle(), &mut mode))?;
        check(SetConsoleMode(console.as_raw_handle(), change(mode)))?;
    }
    Ok(mode)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn devices_are_told_from_files() {
        assert!(["NUL", "nul", r"\\.\pipe\a"].iter().all(|path| is_device(Path::new(path))));
        assert!(!["null", "", r"C:\a", r"\\.\C:\a"].iter().any(|path| is_device(Path::new(path))));
    }
}
