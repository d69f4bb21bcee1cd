//! Conversions between Rust and the Windows API: strings, errors and handles.

use std::ffi::{OsStr, OsString};
use std::os::windows::ffi::{OsStrExt as _, OsStringExt as _};
use std::os::windows::io::{FromRawHandle as _, OwnedHandle};
use std::path::PathBuf;
use std::{io, ptr};

use windows_sys::Win32::Foundation::{HANDLE, INVALID_HANDLE_VALUE};
use windows_sys::Win32::System::Com::CoTaskMemFree;
use windows_sys::Win32::System::ProcessStatus::{K32GetProcessMemoryInfo, PROCESS_MEMORY_COUNTERS};
use windows_sys::Win32::System::Registry::{
    HKEY, HKEY_LOCAL_MACHINE, REG_SZ, RRF_RT_REG_SZ, RegGetValueW, RegSetKeyValueW,
};
use windows_sys::Win32::UI::Shell::SHGetKnownFolderPath;
use windows_sys::core::{BOOL, GUID};

/// UTF-16 with a terminating zero.
pub(super) fn wide(text: impl AsRef<OsStr>) -> Vec<u16> {
    text.as_ref().encode_wide().chain([0]).collect()
}

/// The text in a buffer, up to its first zero.
pub(super) fn text_in(buffer: &[u16]) -> String {
    String::from_utf16_lossy(buffer.split(|unit| *unit == 0).next().unwrap_or_default())
}

/// # Safety
/// `start` is null, or points to UTF-16 with a terminating zero.
pub(super) unsafe fn text(start: *const u16) -> String {
    // SAFETY: the caller guarantees the string.
    String::from_utf16_lossy(unsafe { units(start) })
}

/// # Safety
/// As for [`text`], and the string outlives the result.
unsafe fn units<'a>(start: *const u16) -> &'a [u16] {
    if start.is_null() {
        return &[];
    }

    // SAFETY: nothing after the terminating zero is read.
    unsafe { std::slice::from_raw_parts(start, (0..).take_while(|at| *start.add(*at) != 0).count()) }
}

/// The size of a structure, as the API takes it.
pub(super) const fn size_u32<T>() -> u32 {
    size_of::<T>() as u32
}

/// For calls that return false on failure.
pub(super) fn check(succeeded: BOOL) -> io::Result<()> {
    if succeeded == 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// For calls that return an error code.
pub(super) fn check_code(code: u32) -> io::Result<()> {
    if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code.cast_signed())) }
}

/// Whether `error` is the Windows error `code`.
pub(super) fn is(error: &io::Error, code: u32) -> bool {
    error.raw_os_error() == Some(code.cast_signed())
}

/// Takes ownership of a handle, or returns the last error if the handle is invalid.
///
/// # Safety
/// `handle` is the result of a call that opens a handle, which `CloseHandle` closes.
pub(super) unsafe fn own(handle: HANDLE) -> io::Result<OwnedHandle> {
    if handle.is_null() || handle == INVALID_HANDLE_VALUE {
        return Err(io::Error::last_os_error());
    }

    // SAFETY: the caller guarantees that the handle was just opened.
    Ok(unsafe { OwnedHandle::from_raw_handle(handle) })
}

/// # Safety
/// `process` is an open handle of a process.
pub(super) unsafe fn process_memory(process: HANDLE) -> Option<PROCESS_MEMORY_COUNTERS> {
    let mut counters = PROCESS_MEMORY_COUNTERS::default();
    // SAFETY: the size passed is that of `counters`.
    let read =
        unsafe { K32GetProcessMemoryInfo(process, &raw mut counters, size_u32::<PROCESS_MEMORY_COUNTERS>()) };
    check(read).ok().map(|()| counters)
}

/// A folder such as ProgramData. Unlike the environment, this cannot be changed by the user who starts the process.
pub(super) fn known_folder(id: &GUID) -> io::Result<PathBuf> {
    let mut start = ptr::null_mut();
    // SAFETY: the call stores null or a string in `start`, which is freed after it has been copied.
    unsafe {
        let result = SHGetKnownFolderPath(id, 0, ptr::null_mut(), &raw mut start);
        let path = OsString::from_wide(units(start));
        CoTaskMemFree(start.cast());
        if result < 0 { Err(io::Error::from_raw_os_error(result)) } else { Ok(path.into()) }
    }
}

/// A string value below `HKEY_LOCAL_MACHINE`, with its environment variables expanded.
pub(super) fn registry_text(key: &str, value: &str) -> Option<String> {
    // SAFETY: this key is always open.
    unsafe { registry_text_below(HKEY_LOCAL_MACHINE, key, value) }
}

/// # Safety
/// `root` is an open key.
pub(super) unsafe fn registry_text_below(root: HKEY, key: &str, value: &str) -> Option<String> {
    let key = wide(key);
    let value = wide(value);
    let mut buffer = [0_u16; 1024];
    let mut bytes = size_u32::<[u16; 1024]>();

    // SAFETY: the buffer has `bytes` bytes.
    let code = unsafe {
        let no_type = ptr::null_mut();
        RegGetValueW(
            root,
            key.as_ptr(),
            value.as_ptr(),
            RRF_RT_REG_SZ,
            no_type,
            buffer.as_mut_ptr().cast(),
            &raw mut bytes,
        )
    };
    check_code(code).ok().map(|()| text_in(&buffer))
}

/// Sets a string value below `HKEY_LOCAL_MACHINE`.
pub(super) fn set_registry_text(key: &str, value: &str, text: &str) -> io::Result<()> {
    let key = wide(key);
    let value = wide(value);
    let text = wide(text);
    let bytes = size_of_val(text.as_slice()) as u32;

    // SAFETY: the strings outlive the call, and the size passed is the text's.
    check_code(unsafe {
        RegSetKeyValueW(HKEY_LOCAL_MACHINE, key.as_ptr(), value.as_ptr(), REG_SZ, text.as_ptr().cast(), bytes)
    })
}

/// 128 random bits, for a name that cannot be guessed.
pub(super) fn random_hex() -> io::Result<String> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;
    Ok(format!("{:032x}", u128::from_ne_bytes(bytes)))
}
