//! Helpers for calling the Win32 API.

#![allow(unsafe_code)]

use std::{
    io,
    ptr::{null, null_mut},
};

use windows_sys::{
    Win32::{Foundation::HWND, UI::WindowsAndMessaging::CreateWindowExW},
    w,
};

/// Encodes `text` as UTF-16 with a final NUL.
pub(crate) fn wide(text: &str) -> Vec<u16> {
    text.encode_utf16().chain([0]).collect()
}

/// Converts the result of a Win32 call that returns zero and sets the last error on failure.
pub(crate) fn check(result: i32) -> io::Result<()> {
    if result == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Creates an invisible top-level window, which is destroyed when this thread ends.
pub(crate) fn hidden_window() -> io::Result<HWND> {
    // SAFETY: both strings are static, and the other pointers are optional.
    let window = unsafe {
        CreateWindowExW(0, w!("STATIC"), w!("p2p-node"), 0, 0, 0, 0, 0, null_mut(), null_mut(), null_mut(), null())
    };
    if window.is_null() { Err(io::Error::last_os_error()) } else { Ok(window) }
}
