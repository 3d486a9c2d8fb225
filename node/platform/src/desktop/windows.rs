//! Desktop integration on Windows, through the shell API.

#![allow(unsafe_code)]

use std::{
    io::{self, IsTerminal as _},
    ptr::{null, null_mut},
    thread,
    time::Duration,
};

use windows_sys::{
    Win32::System::Console::GetConsoleProcessList,
    Win32::UI::{
        Shell::{NIF_ICON, NIF_INFO, NIM_ADD, NIM_DELETE, NOTIFYICONDATAW, Shell_NotifyIconW, ShellExecuteW},
        WindowsAndMessaging::{
            DispatchMessageW, GetMessageW, GetShellWindow, IDI_INFORMATION, LoadIconW, MSG, SW_SHOWNORMAL, SetTimer,
            WM_TIMER,
        },
    },
    w,
};

use crate::win32::{hidden_window, wide};

/// How long the icon of a notification stays in the taskbar. Removing the icon also removes the notification.
const ICON_TIME: Duration = Duration::from_secs(60);

/// Opens `url` in the user's browser.
pub fn open_browser(url: &str) -> io::Result<()> {
    // SAFETY: both strings end in NUL, and the other pointers are optional.
    let result = unsafe { ShellExecuteW(null_mut(), w!("open"), wide(url).as_ptr(), null(), null(), SW_SHOWNORMAL) };
    // Results up to 32 are errors.
    if result.addr() > 32 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns whether the user would see a browser that is opened.
pub fn has_display() -> bool {
    can_notify()
}

/// Whether the program was started by a double click. It then has a console of its own, which no shell shares.
pub fn is_double_clicked() -> bool {
    let mut processes = [0; 2];
    // SAFETY: the buffer has the length that is given.
    let count = unsafe { GetConsoleProcessList(processes.as_mut_ptr(), 2) };
    count == 1 && io::stdout().is_terminal()
}

/// Returns whether desktop notifications can be shown.
pub fn can_notify() -> bool {
    // SAFETY: the call has no preconditions.
    !unsafe { GetShellWindow() }.is_null()
}

/// Shows a notification, or says why it cannot.
pub async fn notify(message: String) -> Result<(), String> {
    let (report, outcome) = tokio::sync::oneshot::channel();
    let show = move || match add_icon(&message) {
        Ok(icon) => {
            let _unread = report.send(Ok(()));
            remove_later(&icon);
        }
        Err(why) => drop(report.send(Err(why.to_string()))),
    };
    // Use a dedicated thread, because the icon's window belongs to the thread that creates it.
    thread::Builder::new().spawn(show).map_err(|why| why.to_string())?;
    outcome.await.map_err(|why| why.to_string())?
}

fn add_icon(message: &str) -> io::Result<NOTIFYICONDATAW> {
    let icon = NOTIFYICONDATAW {
        cbSize: size_of::<NOTIFYICONDATAW>() as u32,
        hWnd: hidden_window()?,
        uFlags: NIF_ICON | NIF_INFO,
        // SAFETY: `IDI_INFORMATION` is a predefined system icon.
        hIcon: unsafe { LoadIconW(null_mut(), IDI_INFORMATION) },
        szInfoTitle: truncated("p2p-node"),
        szInfo: truncated(message),
        ..Default::default()
    };
    // SAFETY: `cbSize` is the structure's size, and its strings end in NUL.
    let is_added = unsafe { Shell_NotifyIconW(NIM_ADD, &icon) } != 0;
    if is_added { Ok(icon) } else { Err(io::Error::other("the taskbar did not accept the notification")) }
}

/// Removes the icon after `ICON_TIME`. Dispatches window messages until then, because other programs' broadcasts wait
/// for every window to respond.
fn remove_later(icon: &NOTIFYICONDATAW) {
    let mut message = MSG::default();
    // SAFETY: the window is this thread's, and both structures outlive the calls.
    unsafe {
        SetTimer(icon.hWnd, 1, ICON_TIME.as_millis() as u32, None);
        while GetMessageW(&mut message, null_mut(), 0, 0) > 0 && message.message != WM_TIMER {
            DispatchMessageW(&message);
        }
        Shell_NotifyIconW(NIM_DELETE, icon);
    }
}

fn truncated<const UNITS: usize>(text: &str) -> [u16; UNITS] {
    let mut units = text.encode_utf16().take(UNITS - 1);
    std::array::from_fn(|_| units.next().unwrap_or(0))
}
