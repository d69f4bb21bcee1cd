//! The checks of `quire doctor` that depend on the system. They change nothing.

use std::path::Path;
use std::{io, ptr};

use windows_sys::Win32::Storage::FileSystem::{GetDriveTypeW, GetVolumeInformationW, GetVolumePathNameW};
use windows_sys::Win32::System::SystemServices::{FILE_PERSISTENT_ACLS, FILE_READ_ONLY_VOLUME};
use windows_sys::Win32::System::WindowsProgramming::{DRIVE_RAMDISK, DRIVE_REMOTE};

use super::access::{self, FileAccess};
use super::ffi::{check, text_in, wide};
use crate::Diagnosis;

/// Checks who has access to the data directory.
pub fn data_directory(dir: &Path) -> io::Result<Diagnosis> {
    let shown = dir.display();
    Ok(match FileAccess::of(dir)?.others.join(", ").as_str() {
        "" => Diagnosis::Ok(format!("{shown}, open to the node's account and administrators alone")),
        others => Diagnosis::Problem(
            format!("{shown} is open to other accounts: {others}"),
            "restart the node, which removes their access".to_owned(),
        ),
    })
}

/// Checks that other users cannot read a file.
pub fn secret_file(path: &Path) -> io::Result<Option<Diagnosis>> {
    let others = FileAccess::of(path)?.others.join(", ");
    if others.is_empty() {
        return Ok(None);
    }

    let shown = path.display();
    let fix = format!("`icacls \"{shown}\" /reset`; an account that read it can act as this node");
    Ok(Some(Diagnosis::Problem(format!("{shown} is open to other accounts: {others}"), fix)))
}

/// Checks the file system that holds the data directory.
#[must_use]
pub fn file_system(dir: &Path) -> Diagnosis {
    let dir = wide(dir);
    let mut root = [0_u16; 512];
    let mut name = [0_u16; 64];
    let mut flags = 0;
    // SAFETY: the lengths passed are those of the buffers, and the first call terminates the root.
    let drive = unsafe {
        check(GetVolumePathNameW(dir.as_ptr(), root.as_mut_ptr(), 512)).and_then(|()| {
            let no_label = ptr::null_mut();
            let unused = ptr::null_mut();
            check(GetVolumeInformationW(
                root.as_ptr(),
                no_label,
                0,
                unused,
                unused,
                &raw mut flags,
                name.as_mut_ptr(),
                64,
            ))?;
            Ok(GetDriveTypeW(root.as_ptr()))
        })
    };

    let what = format!("{} on {}", text_in(&name), text_in(&root));
    let problem = |why: &str| {
        Diagnosis::Problem(
            format!("{what} {why}"),
            "put the data directory on a local disk (NTFS, ReFS)".to_owned(),
        )
    };

    match drive {
        Err(error) => Diagnosis::Note(format!("not known: {error}"), String::new()),
        Ok(_) if flags & FILE_READ_ONLY_VOLUME != 0 => problem("is read-only"),
        Ok(DRIVE_RAMDISK) => problem("is in memory: all data is lost at a reboot"),
        Ok(DRIVE_REMOTE) => problem("is a network share: locks and flushes are unreliable"),
        Ok(_) if flags & FILE_PERSISTENT_ACLS == 0 => {
            problem("has no access control: every user can read the node's keys")
        }
        Ok(_) => Diagnosis::Ok(what),
    }
}

/// Checks that this process may open `needed` files and connections.
#[must_use]
pub fn open_files(_needed: u64) -> Diagnosis {
    Diagnosis::Ok("no limit".to_owned())
}

/// Checks that this process has no more rights than a node needs.
#[must_use]
pub fn user() -> Diagnosis {
    if access::is_service() {
        return Diagnosis::Ok("the service Quire".to_owned());
    }
    if access::is_elevated() {
        let fix = "run it as the service that the installer registers";
        return Diagnosis::Note(
            "runs as an administrator, which it does not need".to_owned(),
            fix.to_owned(),
        );
    }
    Diagnosis::Ok("not an administrator".to_owned())
}

/// The name of the check by [`print_system`].
pub const PRINT_SYSTEM: &str = "spooler";

/// Checks that the queues of attached printers can be listed.
#[must_use]
pub fn print_system(_cups_socket: &Path) -> Diagnosis {
    match super::spooler::attached_queues() {
        Ok(queues) => Diagnosis::Ok(format!("queues on USB and parallel ports: {}", queues.len())),
        Err(error) => Diagnosis::Note(
            format!("the Print Spooler does not answer: {error}"),
            "start it, if printers are attached to this machine".to_owned(),
        ),
    }
}

/// The diagnosis if no browser is available.
#[must_use]
pub fn missing_browser() -> Diagnosis {
    let fix = "install Edge or Chrome for all users, if profiles read pages that need JavaScript";
    Diagnosis::Note(super::advice::NO_BROWSER.to_owned(), fix.to_owned())
}

/// What to do about a browser that does not start.
#[must_use]
pub fn browser_fix() -> &'static str {
    "check that no policy forbids the browser's headless mode or remote debugging (HeadlessModeEnabled, \
     RemoteDebuggingAllowed, UserDataDir), or set [http] chromium = false"
}
