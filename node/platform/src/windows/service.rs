//! The Windows service: its life cycle, its directories, its logs, and what the installer leaves to the program.

use std::io;
use std::os::windows::fs::MetadataExt as _;
use std::os::windows::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::Duration;
use std::{fs, ptr};

use tracing_appender::rolling::{RollingFileAppender, Rotation};
use windows_service::service::{
    ServiceAccess, ServiceAction, ServiceActionType, ServiceControl, ServiceControlAccept, ServiceExitCode,
    ServiceFailureActions, ServiceFailureResetPeriod, ServiceState, ServiceStatus, ServiceType,
};
use windows_service::service_control_handler::{self, ServiceControlHandlerResult};
use windows_service::service_manager::{self, ServiceManagerAccess};
use windows_sys::Win32::Foundation::ERROR_INVALID_LEVEL;
use windows_sys::Win32::Storage::FileSystem::FILE_ATTRIBUTE_REPARSE_POINT;
use windows_sys::Win32::System::EventLog::{
    DeregisterEventSource, EVENTLOG_ERROR_TYPE, RegisterEventSourceW, ReportEventW,
};
use windows_sys::Win32::UI::Shell::{FOLDERID_ProgramData, FOLDERID_System};

use super::access::{self, FileAccess, PrivateAccess};
use super::ffi::{self, wide};
use super::process::SERVICE_STOP;
use super::{desktop, files};
use crate::{ServiceManager, ServicePaths};

/// The name of the service, of its event source, and of its directory in ProgramData.
const NAME: &str = "Quire";
const FIREWALL_RULE: &str = "Quire node";
/// The installer registers a message file in which this event's text is its one string.
const FAILURE_EVENT_ID: u32 = 1;
/// One file a day.
const KEPT_LOG_FILES: usize = 14;
/// Seconds before the restarts within an hour. The last is repeated, and keeps a lasting fault from filling the event log.
const RESTART_DELAYS: [u64; 3] = [5, 5, 60];
/// Time limit for handing over and closing the database.
const STOP_TIMEOUT: Duration = Duration::from_secs(25);
/// The same for a node that is still starting: it has nothing to hand over, and may be waiting for other members.
const STOP_TIMEOUT_WHILE_STARTING: Duration = Duration::from_secs(3);

/// The node, on its way to the thread that the system starts for the service.
static NODE: Mutex<Option<Box<dyn FnOnce() -> bool + Send>>> = Mutex::new(None);

pub(super) struct WindowsService;

impl WindowsService {
    /// Whether the service runs the same file as this process.
    pub(super) fn is_this_program() -> bool {
        let command = ffi::registry_text(&format!(r"SYSTEM\CurrentControlSet\Services\{NAME}"), "ImagePath");
        let command = command.unwrap_or_default();
        let program = command.split(" service run").next().unwrap_or_default().trim_matches('"');
        let this = std::env::current_exe().and_then(fs::canonicalize);
        fs::canonicalize(program).is_ok_and(|program| this.is_ok_and(|this| this == program))
    }
}

fn root() -> io::Result<PathBuf> {
    Ok(ffi::known_folder(&FOLDERID_ProgramData)?.join(NAME))
}

fn logs() -> io::Result<PathBuf> {
    Ok(root()?.join("logs"))
}

impl ServiceManager for WindowsService {
    fn paths(&self) -> io::Result<ServicePaths> {
        let root = root()?;
        Ok(ServicePaths { config: root.join("node.toml"), data: root.join("data") })
    }

    fn create_directories(&self) -> io::Result<()> {
        let (paths, writable) = (self.paths()?, PrivateAccess::new()?);
        secure_directory(&root()?, &PrivateAccess::read_only_for_service()?)?;
        secure_directory(&paths.data, &writable)?;
        secure_directory(&logs()?, &writable)?;
        if paths.config.exists() { check_origin(&paths.config) } else { Ok(()) }
    }

    fn configure(&self, port: u16) -> io::Result<()> {
        restart_after_failure().map_err(service_error)?;
        let program = std::env::current_exe()?;
        let rule =
            format!("dir=in action=allow protocol=TCP localport={port} program=\"{}\"", program.display());
        // Without this rule the node still works alone, and another product may be the machine's firewall.
        if let Err(error) = self.unconfigure().and_then(|()| firewall("add", &rule)) {
            self.log_failure(&format!(
                "The firewall rule was not added ({error}). Allow TCP port {port} for {}.",
                program.display()
            ));
        }
        Ok(())
    }

    fn unconfigure(&self) -> io::Result<()> {
        // netsh also fails when there is no such rule.
        drop(firewall("delete", ""));
        Ok(())
    }

    fn run(&self, node: Box<dyn FnOnce() -> bool + Send>) -> io::Result<()> {
        extern "system" fn service_main(_count: u32, _arguments: *mut *mut u16) {
            if let Err(error) = supervise() {
                WindowsService.log_failure(&format!("The service cannot run: {error}"));
            }
        }
        *NODE.lock().unwrap_or_else(PoisonError::into_inner) = Some(node);
        windows_service::service_dispatcher::start(NAME, service_main).map_err(service_error)
    }

    fn open_log(&self) -> io::Result<Box<dyn io::Write + Send>> {
        // The installer's commands run as SYSTEM, and must not write where another user has prepared a link.
        check_origin(&root()?).and_then(|()| check_origin(&logs()?))?;
        let files = RollingFileAppender::builder().rotation(Rotation::DAILY).max_log_files(KEPT_LOG_FILES);
        let files = files.filename_prefix("quire").filename_suffix("log").build(logs()?);
        Ok(Box::new(files.map_err(io::Error::other)?))
    }

    fn log_failure(&self, text: &str) {
        let (name, text) = (wide(NAME), wide(text.trim_end()));
        // SAFETY: the strings outlive the calls, and the source is closed after its use.
        unsafe {
            let source = RegisterEventSourceW(ptr::null(), name.as_ptr());
            if !source.is_null() {
                let (user, strings) = (ptr::null_mut(), [text.as_ptr()]);
                ReportEventW(
                    source,
                    EVENTLOG_ERROR_TYPE,
                    0,
                    FAILURE_EVENT_ID,
                    user,
                    1,
                    0,
                    strings.as_ptr(),
                    ptr::null(),
                );
                DeregisterEventSource(source);
            }
        }
    }

    fn open_secret_page(&self, arguments: &str, write: &dyn Fn(&Path)) -> io::Result<()> {
        desktop::open_secret_page(arguments, write)
    }

    fn show_error(&self, text: &str) {
        desktop::show_error(NAME, text);
    }
}

fn service_error(error: windows_service::Error) -> io::Error {
    match error {
        windows_service::Error::Winapi(error) => error,
        other => io::Error::other(other),
    }
}

enum Event {
    StopRequested,
    Ended { succeeded: bool },
}

/// Runs the node, and tells the service control manager its state.
fn supervise() -> io::Result<()> {
    let node = NODE.lock().unwrap_or_else(PoisonError::into_inner).take().ok_or(io::ErrorKind::NotFound)?;
    let (send, events) = mpsc::sync_channel(2);
    let request = send.clone();
    let handler = move |control| match control {
        // Before a shutdown the network is still up, so the node can hand over.
        ServiceControl::Stop | ServiceControl::Preshutdown => {
            drop(request.try_send(Event::StopRequested));
            ServiceControlHandlerResult::NoError
        }
        ServiceControl::Interrogate => ServiceControlHandlerResult::NoError,
        _ => ServiceControlHandlerResult::NotImplemented,
    };
    let manager = service_control_handler::register(NAME, handler).map_err(service_error)?;
    let report = |state, exit_code| {
        let accepted = ServiceControlAccept::STOP | ServiceControlAccept::PRESHUTDOWN;
        let stopping = state == ServiceState::StopPending;
        let status = ServiceStatus {
            service_type: ServiceType::OWN_PROCESS,
            current_state: state,
            controls_accepted: if state == ServiceState::Running {
                accepted
            } else {
                ServiceControlAccept::empty()
            },
            exit_code,
            checkpoint: stopping.into(),
            wait_hint: if stopping { STOP_TIMEOUT } else { Duration::ZERO },
            process_id: None,
        };
        manager.set_service_status(status).map_err(service_error)
    };
    report(ServiceState::Running, ServiceExitCode::NO_ERROR)?;
    std::thread::Builder::new().name("node".to_owned()).stack_size(8 << 20).spawn(move || {
        let succeeded = std::panic::catch_unwind(std::panic::AssertUnwindSafe(node)).unwrap_or(false);
        drop(send.send(Event::Ended { succeeded }));
    })?;
    let exit_code = match events.recv() {
        // A service that was asked to stop must not count as failed, or it would be started again.
        Ok(Event::StopRequested) => {
            let timeout =
                if SERVICE_STOP.receiver_count() > 0 { STOP_TIMEOUT } else { STOP_TIMEOUT_WHILE_STARTING };
            SERVICE_STOP.send_replace(true);
            report(ServiceState::StopPending, ServiceExitCode::NO_ERROR)?;
            while let Ok(Event::StopRequested) = events.recv_timeout(timeout) {}
            ServiceExitCode::NO_ERROR
        }
        Ok(Event::Ended { succeeded: true }) => ServiceExitCode::NO_ERROR,
        Ok(Event::Ended { succeeded: false }) | Err(_) => ServiceExitCode::ServiceSpecific(1),
    };
    report(ServiceState::Stopped, exit_code)
}

fn restart_after_failure() -> windows_service::Result<()> {
    let manager =
        service_manager::ServiceManager::local_computer(None::<&str>, ServiceManagerAccess::CONNECT)?;
    let service = manager.open_service(NAME, ServiceAccess::CHANGE_CONFIG | ServiceAccess::START)?;
    let restart = |seconds| ServiceAction {
        action_type: ServiceActionType::Restart,
        delay: Duration::from_secs(seconds),
    };
    service.update_failure_actions(ServiceFailureActions {
        reset_period: ServiceFailureResetPeriod::After(Duration::from_secs(60 * 60)),
        reboot_msg: None,
        command: None,
        actions: Some(RESTART_DELAYS.map(restart).into()),
    })?;
    match service.set_failure_actions_on_non_crash_failures(true) {
        // Wine lacks this setting.
        Err(windows_service::Error::Winapi(error)) if ffi::is(&error, ERROR_INVALID_LEVEL) => Ok(()),
        set => set,
    }
}

fn firewall(verb: &str, options: &str) -> io::Result<()> {
    let mut netsh = Command::new(ffi::known_folder(&FOLDERID_System)?.join("netsh.exe"));
    let output = netsh
        .raw_arg(format!("advfirewall firewall {verb} rule name=\"{FIREWALL_RULE}\" {options}"))
        .output()?;
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&output.stdout).trim().to_owned())),
    }
}

/// Creates a directory with this access, or gives it to one that exists.
fn secure_directory(path: &Path, access: &PrivateAccess) -> io::Result<()> {
    match files::create_dir_with(path, access) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            check_origin(path).and_then(|()| access.apply(path))
        }
        created => created,
    }
}

/// Refuses what an ordinary user has made. Every user can create a directory in ProgramData, and would keep access to it.
fn check_origin(path: &Path) -> io::Result<()> {
    let is_link = fs::symlink_metadata(path)?.file_attributes() & FILE_ATTRIBUTE_REPARSE_POINT != 0;
    if is_link || !access::is_trusted(&FileAccess::of(path)?.owner) {
        let why = if is_link { "is a link" } else { "belongs to an ordinary user" };
        let fix = "check and remove it, or make Administrators its owner; then install again";
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            format!("{} {why}: {fix}", path.display()),
        ));
    }
    Ok(())
}
