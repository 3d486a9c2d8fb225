//! Process management on Windows: console events, logoff and shutdown, and process counters.

#![allow(unsafe_code)]

use std::{io, process::ExitCode, ptr::null_mut, thread, time::Duration};

use tokio::{
    signal::windows::{CtrlBreak, CtrlC, CtrlClose, ctrl_break, ctrl_c, ctrl_close},
    sync::Notify,
};
use windows_sys::Win32::{
    Foundation::{FILETIME, HWND},
    System::{
        ProcessStatus::{K32GetProcessMemoryInfo, PROCESS_MEMORY_COUNTERS},
        Threading::{GetCurrentProcess, GetProcessHandleCount, GetProcessTimes},
    },
    UI::WindowsAndMessaging::{
        DefWindowProcW, DispatchMessageW, GWLP_WNDPROC, GetMessageW, MSG, SetWindowLongPtrW, WM_CLOSE, WM_ENDSESSION,
    },
};

use super::ProcessStats;
use crate::win32::{check, hidden_window};

/// Notified when a request to stop arrives as a window message.
static WINDOW_STOP: Notify = Notify::const_new();

/// Does nothing, because other users cannot read the command line of a process.
pub fn move_to_environment(_option: &str, _value: &str, _variable: &str, _unset: &[&str]) {}

/// Runs `main` with the 8 MiB of stack that it has on Unix. The main thread has 1 or 2 MiB, depending on the linker.
pub fn run_main(main: fn() -> ExitCode) -> ExitCode {
    match thread::Builder::new().stack_size(8 << 20).spawn(main) {
        Ok(thread) => thread.join().unwrap_or(ExitCode::FAILURE),
        Err(_) => main(),
    }
}

/// Receives requests to stop the process: Ctrl-C, Ctrl-Break, a closed console, logoff and shutdown.
pub struct StopSignals {
    interrupt: CtrlC,
    break_key: CtrlBreak,
    close: CtrlClose,
}

impl StopSignals {
    /// Installs the handlers. Call it once.
    pub fn install() -> io::Result<Self> {
        thread::Builder::new().spawn(watch_session)?;
        Ok(Self { interrupt: ctrl_c()?, break_key: ctrl_break()?, close: ctrl_close()? })
    }

    /// Waits for the next request. Cancel-safe.
    pub async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.break_key.recv() => {}
            _ = self.close.recv() => {}
            () = WINDOW_STOP.notified() => {}
        }
    }
}

/// Runs the message loop of a hidden window. A program that has loaded user32.dll learns of logoff and shutdown only
/// through a window (see `SetConsoleCtrlHandler`).
fn watch_session() {
    let window = match hidden_window() {
        Ok(window) => window,
        Err(why) => return tracing::debug!(%why, "the end of the session will not be noticed"),
    };
    let mut message = MSG::default();
    // SAFETY: the window is this thread's, and `on_message` is a window procedure.
    unsafe {
        SetWindowLongPtrW(window, GWLP_WNDPROC, on_message as *const () as _);
        while GetMessageW(&mut message, null_mut(), 0, 0) > 0 {
            DispatchMessageW(&message);
        }
    }
}

unsafe extern "system" fn on_message(window: HWND, message: u32, word: usize, long: isize) -> isize {
    match message {
        WM_ENDSESSION if word != 0 => {
            WINDOW_STOP.notify_one();
            // Never return, because Windows may end the process as soon as this handler does.
            loop {
                thread::park();
            }
        }
        WM_CLOSE => {
            WINDOW_STOP.notify_one();
            0
        }
        // SAFETY: the arguments are passed on as the system gave them.
        _ => unsafe { DefWindowProcW(window, message, word, long) },
    }
}

impl ProcessStats {
    /// Reads the current values.
    pub fn now() -> io::Result<Self> {
        let [mut created, mut ended, mut kernel, mut user] = [FILETIME::default(); 4];
        let mut memory = PROCESS_MEMORY_COUNTERS::default();
        let mut handles = 0;
        // SAFETY: each call fills in the variables that it is given.
        unsafe {
            let process = GetCurrentProcess();
            check(GetProcessTimes(process, &mut created, &mut ended, &mut kernel, &mut user))?;
            check(K32GetProcessMemoryInfo(process, &mut memory, size_of::<PROCESS_MEMORY_COUNTERS>() as u32))?;
            check(GetProcessHandleCount(process, &mut handles))?;
        }
        let ticks = |time: FILETIME| (u64::from(time.dwHighDateTime) << 32) | u64::from(time.dwLowDateTime);
        let cpu = Duration::from_nanos(100 * (ticks(kernel) + ticks(user)));
        Ok(Self { cpu, resident_bytes: memory.WorkingSetSize as u64, open_files: handles.into() })
    }
}
