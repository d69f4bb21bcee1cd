//! What the Start menu entry does on the user's desktop: elevation, the default browser and a message box.

use std::os::windows::io::AsRawHandle as _;
use std::path::Path;
use std::time::Duration;
use std::{fs, io, ptr};

use windows_sys::Win32::Foundation::ERROR_CANCELLED;
use windows_sys::Win32::Storage::FileSystem::CREATE_NEW;
use windows_sys::Win32::System::Console::FreeConsole;
use windows_sys::Win32::System::Threading::{INFINITE, WaitForSingleObject};
use windows_sys::Win32::UI::Shell::{
    SEE_MASK_CLASSNAME, SEE_MASK_FLAG_NO_UI, SEE_MASK_NOASYNC, SEE_MASK_NOCLOSEPROCESS, SHELLEXECUTEINFOW,
    ShellExecuteExW,
};
use windows_sys::Win32::UI::WindowsAndMessaging::{
    MB_ICONERROR, MB_SETFOREGROUND, MessageBoxW, SW_HIDE, SW_SHOWNORMAL,
};

use super::access::{self, PrivateAccess};
use super::ffi::{self, check, size_u32, wide};
use super::files;

/// How long the browser has to load the page's file.
const PAGE_LIFETIME: Duration = Duration::from_secs(60);

/// The user's own process creates the file and starts the browser, because the administrator may be another account.
pub(super) fn open_secret_page(arguments: &str, write: &dyn Fn(&Path)) -> io::Result<()> {
    // SAFETY: the call has no precondition. It closes the window that a shortcut opened.
    unsafe { FreeConsole() };

    let path = std::env::temp_dir().join(format!("quire-console-{}.html", ffi::random_hex()?));
    drop(files::open(&path, CREATE_NEW, &PrivateAccess::with_user()?)?);

    let opened = write_and_open(&path, arguments, write);
    drop(fs::remove_file(&path));
    opened
}

fn write_and_open(path: &Path, arguments: &str, write: &dyn Fn(&Path)) -> io::Result<()> {
    if access::is_elevated() {
        write(path);
    } else {
        run_elevated(&format!("{arguments} \"{}\"", path.display()))?;
    }

    // After a failure the file is empty, and the user has already seen the error.
    if fs::metadata(path)?.len() > 0 {
        // The program for `http` comes first, because the one for .html files may be an editor.
        open_with(path, Some("http")).or_else(|_| open_with(path, None))?;
        std::thread::sleep(PAGE_LIFETIME);
    }
    Ok(())
}

fn execute_info(mask: u32) -> SHELLEXECUTEINFOW {
    let mask = mask | SEE_MASK_NOASYNC | SEE_MASK_FLAG_NO_UI;
    SHELLEXECUTEINFOW { cbSize: size_u32::<SHELLEXECUTEINFOW>(), fMask: mask, ..Default::default() }
}

/// Runs this program as an administrator, and waits for it. The user may decline.
fn run_elevated(arguments: &str) -> io::Result<()> {
    let verb = wide("runas");
    let program = wide(std::env::current_exe()?);
    let arguments = wide(arguments);

    let mut info = execute_info(SEE_MASK_NOCLOSEPROCESS);
    info.lpVerb = verb.as_ptr();
    info.lpFile = program.as_ptr();
    info.lpParameters = arguments.as_ptr();
    info.nShow = SW_HIDE;

    // SAFETY: the strings outlive the call, which opens a handle of the process.
    unsafe {
        match check(ShellExecuteExW(&raw mut info)) {
            Err(error) if ffi::is(&error, ERROR_CANCELLED) => return Ok(()),
            started => started?,
        }
        let process = ffi::own(info.hProcess)?;
        WaitForSingleObject(process.as_raw_handle(), INFINITE);
    }
    Ok(())
}

/// Opens a file with the program for `protocol`, or else with the program for its extension.
fn open_with(path: &Path, protocol: Option<&str>) -> io::Result<()> {
    let path = wide(path);
    let class = protocol.map(wide);

    let mut info = execute_info(if class.is_some() { SEE_MASK_CLASSNAME } else { 0 });
    info.lpFile = path.as_ptr();
    info.lpClass = class.as_ref().map_or(ptr::null(), Vec::as_ptr);
    info.nShow = SW_SHOWNORMAL;

    // SAFETY: the strings outlive the call.
    check(unsafe { ShellExecuteExW(&raw mut info) })
}

pub(super) fn show_error(title: &str, text: &str) {
    let text = wide(text);
    let title = wide(title);
    // SAFETY: the strings outlive the call.
    unsafe { MessageBoxW(ptr::null_mut(), text.as_ptr(), title.as_ptr(), MB_ICONERROR | MB_SETFOREGROUND) };
}
