//! What the updater needs from the system: its directory, safe access to the node's files, and the service control manager.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::windows::fs::OpenOptionsExt as _;
use std::os::windows::io::AsRawHandle as _;
use std::path::{Path, PathBuf};
use std::sync::{OnceLock, mpsc};
use std::time::{Duration, Instant};

use windows_service::service::{
    ServiceAccess, ServiceControl, ServiceControlAccept, ServiceExitCode, ServiceState,
};
use windows_service::service_control_handler::{self, ServiceControlHandlerResult};
use windows_sys::Win32::Foundation::{ERROR_INVALID_PARAMETER, ERROR_SERVICE_NEVER_STARTED, WAIT_OBJECT_0};
use windows_sys::Win32::Storage::FileSystem::{
    FILE_FLAG_BACKUP_SEMANTICS, FILE_FLAG_OPEN_REPARSE_POINT, GetFinalPathNameByHandleW, SECURITY_ANONYMOUS,
};
use windows_sys::Win32::System::ApplicationInstallationAndServicing::MsiEnumRelatedProductsW;
use windows_sys::Win32::System::EventLog::EVENTLOG_INFORMATION_TYPE;
use windows_sys::Win32::System::Threading::{
    OpenProcess, PROCESS_SYNCHRONIZE, PROCESS_TERMINATE, TerminateProcess, WaitForSingleObject,
};
use windows_sys::Win32::UI::Shell::FOLDERID_ProgramFiles;

use super::ffi::{self, wide};
use super::files;
use super::scm::{self, NODE_SERVICE, NODE_SERVICE_KEY, OwnServiceState, UPDATER_SERVICE};
use super::service::{self, WindowsService};
use crate::ServiceManager as _;

/// A node that has not exited by then is killed. Its own timeout is shorter.
const KILL_AFTER: Duration = Duration::from_secs(30);
const GIVE_UP_AFTER: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The extension of a replaced program that was still running. The installer removes these files, too.
const REPLACED_EXTENSION: &str = "replaced";
/// As in `quire.wxs`.
const UPGRADE_CODE: &str = "{F14B5A0C-6D0E-4C0B-9B57-3E1C7A92D641}";
/// Below `HKEY_LOCAL_MACHINE`.
const INSTALLED_PROGRAMS_KEY: &str = r"SOFTWARE\Microsoft\Windows\CurrentVersion\Uninstall";

/// The updater's directory. It inherits the access rights of Program Files, where only administrators can write.
#[must_use]
pub fn updater_dir() -> PathBuf {
    ffi::known_folder(&FOLDERID_ProgramFiles)
        .unwrap_or_else(|_| r"C:\Program Files".into())
        .join(r"Quire\updater")
}

/// The default data directory of the node's service.
#[must_use]
pub fn node_data_dir() -> PathBuf {
    WindowsService.paths().map_or_else(|_| r"C:\ProgramData\Quire\data".into(), |paths| paths.data)
}

/// Creates the updater's directory. Fails if it is a link, or belongs to an ordinary user.
pub fn prepare_updater_dir(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    service::check_origin(path)
}

/// Opens a regular file in a directory that the node controls. Neither may be a link or a junction.
pub fn open_untrusted(directory: &Path, name: &str) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(FILE_FLAG_OPEN_REPARSE_POINT | FILE_FLAG_BACKUP_SEMANTICS);
    // A pipe server behind a junction must not be able to impersonate this process.
    options.security_qos_flags(SECURITY_ANONYMOUS);
    let parent = options.open(directory)?;
    let file = options.open(directory.join(name))?;

    // The paths of the open handles are compared, because the node can change what a path refers to at any moment.
    let is_regular = file.metadata()?.is_file() && final_path(&file)? == final_path(&parent)?.join(name);
    if is_regular { Ok(file) } else { Err(io::Error::other("not a regular file")) }
}

fn final_path(file: &File) -> io::Result<PathBuf> {
    const CAPACITY: u32 = 1024;
    let mut buffer = [0; CAPACITY as usize];
    // SAFETY: the handle is open, and the length passed is the buffer's.
    match unsafe { GetFinalPathNameByHandleW(file.as_raw_handle(), buffer.as_mut_ptr(), CAPACITY, 0) } {
        0 => Err(io::Error::last_os_error()),
        CAPACITY.. => Err(io::ErrorKind::InvalidFilename.into()),
        _ => Ok(ffi::text_in(&buffer).into()),
    }
}

/// Creates a file for a program that is not verified yet. It inherits the access rights of its directory.
pub fn create_program(path: &Path) -> io::Result<File> {
    File::create_new(path)
}

/// Does nothing, because the inherited access rights already let all users run the program.
pub fn make_executable(_path: &Path) -> io::Result<()> {
    Ok(())
}

/// Renames `from` to `to`, even while `to` runs: Windows can rename a running program, but not delete it.
pub fn replace_program(from: &Path, to: &Path) -> io::Result<()> {
    for entry in fs::read_dir(to.parent().ok_or(io::ErrorKind::InvalidInput)?)?.flatten() {
        if entry.path().extension().is_some_and(|extension| extension == REPLACED_EXTENSION) {
            // A file that is still running is removed by the next update.
            drop(fs::remove_file(entry.path()));
        }
    }

    files::rename(from, to).or_else(|error| {
        let aside = to.with_extension(format!("{}.{REPLACED_EXTENSION}", ffi::random_hex()?));
        files::rename(to, &aside).map_err(|_| error)?;
        files::rename(from, to).inspect_err(|_| drop(files::rename(&aside, to)))
    })
}

/// Records the version that has passed its trial. The MSI of an older version then refuses to install or repair, and the
/// list of installed programs shows the new one.
pub fn record_version(major: u64, minor: u64, patch: u64) -> io::Result<()> {
    // Conditions of Windows Installer compare 32-bit integers. `msi.sh` computes the same number.
    let number = major.min(0x7f) << 24 | minor.min(0xff) << 16 | patch.min(0xffff);
    ffi::set_registry_text(NODE_SERVICE_KEY, "UpdatedVersion", &number.to_string())?;

    let key = format!(r"{INSTALLED_PROGRAMS_KEY}\{}", product_code()?);
    ffi::set_registry_text(&key, "DisplayVersion", &format!("{major}.{minor}.{patch}"))
}

/// The GUID of the installed MSI, in braces.
fn product_code() -> io::Result<String> {
    let upgrade_code = wide(UPGRADE_CODE);
    let mut product = [0; UPGRADE_CODE.len() + 1];
    // SAFETY: the buffer has room for a GUID and its terminating zero.
    ffi::check_code(unsafe { MsiEnumRelatedProductsW(upgrade_code.as_ptr(), 0, 0, product.as_mut_ptr()) })?;
    Ok(ffi::text_in(&product))
}

/// Stops the node's service if it is running, and waits for its process to exit.
pub fn stop_node() -> io::Result<()> {
    stop_service(NODE_SERVICE)
}

fn stop_service(name: &str) -> io::Result<()> {
    let service = scm::open(name, ServiceAccess::STOP | ServiceAccess::QUERY_STATUS)?;
    let began = Instant::now();
    let mut process = None;

    while began.elapsed() < GIVE_UP_AFTER {
        let status = service.query_status().map_err(scm::io_error)?;
        if let Some(id) = status.process_id.filter(|_| status.current_state == ServiceState::Running) {
            if has_exited(id) {
                return Ok(());
            }
            // SAFETY: the call opens a handle.
            process = unsafe { ffi::own(OpenProcess(PROCESS_SYNCHRONIZE | PROCESS_TERMINATE, 0, id)) }.ok();
            // The next status shows whether this has worked.
            drop(service.stop());
        }

        // SAFETY: the handle is open.
        let has_ended = process.as_ref().is_none_or(|process| unsafe {
            if began.elapsed() > KILL_AFTER {
                TerminateProcess(process.as_raw_handle(), 1);
            }
            WaitForSingleObject(process.as_raw_handle(), 0) == WAIT_OBJECT_0
        });
        if has_ended && status.current_state == ServiceState::Stopped {
            return Ok(());
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    Err(io::Error::new(io::ErrorKind::TimedOut, format!("the service {name} does not stop")))
}

/// Starts the node's service, unless it runs.
pub fn start_node() -> io::Result<()> {
    scm::start(NODE_SERVICE)
        .map_err(|error| io::Error::other(format!("the service Quire does not start: {error}")))
}

/// The process id of the node's service, if it runs.
pub fn node_process() -> io::Result<Option<u32>> {
    let status =
        scm::open(NODE_SERVICE, ServiceAccess::QUERY_STATUS)?.query_status().map_err(scm::io_error)?;
    Ok(status.process_id.filter(|id| *id != 0 && !has_exited(*id)))
}

/// Whether the node's service was stopped on request or is not started yet, as around a reboot. A crash is neither.
pub fn is_node_stopped() -> io::Result<bool> {
    let status =
        scm::open(NODE_SERVICE, ServiceAccess::QUERY_STATUS)?.query_status().map_err(scm::io_error)?;
    Ok(status.current_state == ServiceState::Stopped
        && matches!(status.exit_code, ServiceExitCode::Win32(0 | ERROR_SERVICE_NEVER_STARTED)))
}

/// The service control manager can still report a process that has crashed. Wine's does until the next start.
fn has_exited(id: u32) -> bool {
    // SAFETY: the first call opens the handle that the second uses.
    unsafe {
        match ffi::own(OpenProcess(PROCESS_SYNCHRONIZE, 0, id)) {
            Ok(process) => WaitForSingleObject(process.as_raw_handle(), 0) == WAIT_OBJECT_0,
            Err(error) => ffi::is(&error, ERROR_INVALID_PARAMETER),
        }
    }
}

/// Starts the updater's service, which the installer has set to start at each boot.
pub fn start_updater() -> io::Result<()> {
    scm::start(UPDATER_SERVICE)
}

/// Removes the updater's service and its directory with the trusted keys, also after an installation that failed.
pub(super) fn remove_updater() -> io::Result<()> {
    // The service may not exist.
    drop(stop_service(UPDATER_SERVICE));
    let unregistered = scm::unregister_updater();

    let directory = updater_dir();
    if directory.exists() { fs::remove_dir_all(directory).and(unregistered) } else { unregistered }
}

/// Runs the updater's service. A stop ends the process at once, which is safe because of the updater's journal.
pub fn run_updater_service(body: fn() -> io::Result<()>) -> io::Result<()> {
    static BODY: OnceLock<fn() -> io::Result<()>> = OnceLock::new();
    extern "system" fn service_main(_count: u32, _arguments: *mut *mut u16) {
        drop(BODY.get().map(|body| serve(*body).inspect_err(log_failure)));
    }

    BODY.get_or_init(|| body);
    windows_service::service_dispatcher::start(UPDATER_SERVICE, service_main).map_err(|error| {
        io::Error::other(format!(
            "{}; to start the service: net start {UPDATER_SERVICE}",
            scm::io_error(error)
        ))
    })
}

fn serve(body: fn() -> io::Result<()>) -> io::Result<()> {
    // The first outcome ends the service, and a second one is dropped.
    let (send_outcome, outcomes) = mpsc::sync_channel(1);
    let stop = send_outcome.clone();
    let handler = move |control| match control {
        ServiceControl::Stop | ServiceControl::Preshutdown => {
            drop(stop.try_send(Ok(())));
            ServiceControlHandlerResult::NoError
        }
        ServiceControl::Interrogate => ServiceControlHandlerResult::NoError,
        _ => ServiceControlHandlerResult::NotImplemented,
    };
    let status = service_control_handler::register(UPDATER_SERVICE, handler).map_err(scm::io_error)?;

    // At a shutdown the updater stops as early as the node, so that it begins no step that it cannot finish.
    let accepted = ServiceControlAccept::STOP | ServiceControlAccept::PRESHUTDOWN;
    scm::report(status, OwnServiceState::Running(accepted))?;

    std::thread::spawn(move || {
        let outcome = std::panic::catch_unwind(body).unwrap_or_else(|_| Err(io::Error::other("it panicked")));
        drop(send_outcome.try_send(outcome));
    });

    let succeeded = outcomes.recv().is_ok_and(|outcome| outcome.inspect_err(log_failure).is_ok());
    scm::report(status, OwnServiceState::Stopped { succeeded })
}

fn log_failure(error: &io::Error) {
    WindowsService.log_failure(&format!("The updater has failed: {error}"));
}

/// Writes a line to the system's log.
pub fn log(line: &str) {
    service::log_event(EVENTLOG_INFORMATION_TYPE, &format!("Updater: {line}"));
}
