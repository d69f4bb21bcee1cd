//! The Windows service: its life cycle, its directories, its logs, and what the installer leaves to the program.

use std::io;
use std::os::windows::fs::MetadataExt as _;
use std::os::windows::io::{AsRawHandle as _, OwnedHandle};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::{fs, ptr};

use tracing_appender::rolling::{RollingFileAppender, Rotation};
use windows_service::service::{PowerEventParam, ServiceControl, ServiceControlAccept};
use windows_service::service_control_handler::{self, ServiceControlHandlerResult};
use windows_sys::Win32::Storage::FileSystem::FILE_ATTRIBUTE_REPARSE_POINT;
use windows_sys::Win32::System::EventLog::{
    DeregisterEventSource, EVENTLOG_ERROR_TYPE, REPORT_EVENT_TYPE, RegisterEventSourceW, ReportEventW,
};
use windows_sys::Win32::System::Power::{
    PowerCreateRequest, PowerRequestExecutionRequired, PowerRequestSystemRequired, PowerSetRequest,
};
use windows_sys::Win32::System::SystemServices::POWER_REQUEST_CONTEXT_VERSION;
use windows_sys::Win32::System::Threading::{
    POWER_REQUEST_CONTEXT_SIMPLE_STRING, REASON_CONTEXT, REASON_CONTEXT_0,
};
use windows_sys::Win32::UI::Shell::FOLDERID_ProgramData;

use super::access::{self, FileAccess, PrivateAccess};
use super::ffi::{self, check, wide};
use super::process::SERVICE_STOP;
use super::scm::{self, NODE_SERVICE, NODE_SERVICE_KEY, OwnServiceState, UPDATER_SERVICE};
use super::{desktop, files, firewall};
use crate::supervisor::{NodeMain, NodeSupervisor};
use crate::{ServiceManager, ServicePaths, ServicePorts};

/// The name of the event source, and of the directory in ProgramData.
const NAME: &str = "Quire";
/// The installer registers a message file in which this event's text is just its one string argument.
const TEXT_EVENT_ID: u32 = 1;
/// The log has one file per day.
const KEPT_LOG_FILES: usize = 14;

/// Passes the node to the thread that the system starts for the service.
static NODE: OnceLock<NodeMain> = OnceLock::new();

pub(super) struct WindowsService;

impl WindowsService {
    /// Whether the service runs the same file as this process.
    pub(super) fn is_this_program() -> bool {
        let command = ffi::registry_text(NODE_SERVICE_KEY, "ImagePath").unwrap_or_default();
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
        let paths = self.paths()?;
        let writable = PrivateAccess::new()?;

        secure_directory(&root()?, &PrivateAccess::read_only_for_service()?)?;
        secure_directory(&paths.data, &writable)?;
        secure_directory(&logs()?, &writable)?;

        if paths.config.exists() { check_origin(&paths.config) } else { Ok(()) }
    }

    fn configure(&self, ports: ServicePorts) -> io::Result<()> {
        // A copy in a user's folder would register a program that the user can replace.
        if !WindowsService::is_this_program() {
            return Err(io::Error::other(
                "this is not the program of the service Quire; run the installed quire.exe",
            ));
        }

        scm::register_updater()?;
        [NODE_SERVICE, UPDATER_SERVICE].into_iter().try_for_each(scm::configure)?;

        // A failure is only logged: without the rules the node still works alone, and another product may be the
        // machine's firewall.
        for failure in firewall::set_rules(ports) {
            self.log_failure(&failure);
        }
        Ok(())
    }

    fn unconfigure(&self) -> io::Result<()> {
        firewall::delete_rules();
        super::update::remove_updater()
    }

    fn run(&self, node: Box<dyn Fn() -> bool + Send + Sync>) -> io::Result<()> {
        extern "system" fn service_main(_count: u32, _arguments: *mut *mut u16) {
            if let Err(error) = supervise() {
                WindowsService.log_failure(&format!("The service cannot run: {error}"));
            }
        }

        NODE.get_or_init(|| node.into());
        windows_service::service_dispatcher::start(NODE_SERVICE, service_main).map_err(scm::io_error)
    }

    fn open_log(&self) -> io::Result<Box<dyn io::Write + Send>> {
        // The installer's commands run as SYSTEM, and must not write where another user has prepared a link.
        check_origin(&root()?)?;
        check_origin(&logs()?)?;

        let files = RollingFileAppender::builder().rotation(Rotation::DAILY).max_log_files(KEPT_LOG_FILES);
        let files = files.filename_prefix("quire").filename_suffix("log").build(logs()?);
        Ok(Box::new(files.map_err(io::Error::other)?))
    }

    fn log_failure(&self, text: &str) {
        log_event(EVENTLOG_ERROR_TYPE, text);
    }

    fn open_secret_page(&self, arguments: &str, write: &dyn Fn(&Path)) -> io::Result<()> {
        desktop::open_secret_page(arguments, write)
    }

    fn show_error(&self, text: &str) {
        desktop::show_error(NAME, text);
    }
}

/// Writes to the Application event log.
pub(super) fn log_event(level: REPORT_EVENT_TYPE, text: &str) {
    let name = wide(NAME);
    let text = wide(text.trim_end());

    // SAFETY: the strings outlive the calls, and the source is closed after its use.
    unsafe {
        let source = RegisterEventSourceW(ptr::null(), name.as_ptr());
        if !source.is_null() {
            let no_user = ptr::null_mut();
            let strings = [text.as_ptr()];
            ReportEventW(source, level, 0, TEXT_EVENT_ID, no_user, 1, 0, strings.as_ptr(), ptr::null());
            DeregisterEventSource(source);
        }
    }
}

/// Runs the node, and reports its state to the service control manager.
fn supervise() -> io::Result<()> {
    // Wine gives a service no SID.
    if access::is_service() {
        access::create_as_service()?;
    }

    let node = NODE.get().cloned().ok_or(io::ErrorKind::NotFound)?;
    let awake_node = move || {
        // Windows cancels all power requests when a user puts the machine to sleep, so each start makes a new one.
        let _request =
            keep_awake().inspect_err(|error| tracing::warn!(%error, "cannot keep the machine awake; it reads no printers while it sleeps, so turn sleep off"));
        node()
    };
    let (supervisor, requests) = NodeSupervisor::new(Arc::new(awake_node), SERVICE_STOP.clone());

    let handler = move |control| {
        match control {
            // Before a shutdown the network is still up, so the node can hand over.
            ServiceControl::Stop | ServiceControl::Preshutdown => requests.stop(),
            ServiceControl::PowerEvent(PowerEventParam::Suspend) => requests.suspend(),
            ServiceControl::PowerEvent(PowerEventParam::ResumeAutomatic | PowerEventParam::ResumeSuspend) => {
                requests.resume()
            }
            ServiceControl::PowerEvent(_) | ServiceControl::Interrogate => {}
            _ => return ServiceControlHandlerResult::NotImplemented,
        }
        ServiceControlHandlerResult::NoError
    };
    let status = service_control_handler::register(NODE_SERVICE, handler).map_err(scm::io_error)?;

    let accepted =
        ServiceControlAccept::STOP | ServiceControlAccept::PRESHUTDOWN | ServiceControlAccept::POWER_EVENT;
    scm::report(status, OwnServiceState::Running(accepted))?;

    let outcome = supervisor.run(|| drop(scm::report(status, OwnServiceState::Stopping)));

    let succeeded = matches!(outcome, Ok(true));
    scm::report(status, OwnServiceState::Stopped { succeeded })?;
    outcome.map(drop)
}

/// Keeps an idle machine from sleeping until the handle is closed. The display may still turn off.
fn keep_awake() -> io::Result<OwnedHandle> {
    let mut text = wide("Quire reads the printers of this network");
    let reason = REASON_CONTEXT {
        Version: POWER_REQUEST_CONTEXT_VERSION,
        Flags: POWER_REQUEST_CONTEXT_SIMPLE_STRING,
        Reason: REASON_CONTEXT_0 { SimpleReasonString: text.as_mut_ptr() },
    };

    // SAFETY: the reason outlives the first call, which opens a handle.
    unsafe {
        let request = ffi::own(PowerCreateRequest(&raw const reason))?;
        // The second kind is for machines with Modern Standby.
        for kind in [PowerRequestSystemRequired, PowerRequestExecutionRequired] {
            check(PowerSetRequest(request.as_raw_handle(), kind))?;
        }
        Ok(request)
    }
}

/// Creates a directory with this access, or applies the access to an existing one.
fn secure_directory(path: &Path, access: &PrivateAccess) -> io::Result<()> {
    match files::create_dir_with(path, access) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            check_origin(path).and_then(|()| access.apply(path))
        }
        created => created,
    }
}

/// Fails for a link, and for anything that an ordinary user owns. Every user can create a directory in ProgramData,
/// and would keep access to it.
pub(super) fn check_origin(path: &Path) -> io::Result<()> {
    let is_link = fs::symlink_metadata(path)?.file_attributes() & FILE_ATTRIBUTE_REPARSE_POINT != 0;
    if !is_link && access::is_trusted(&FileAccess::of(path)?.owner) {
        return Ok(());
    }

    let why = if is_link { "is a link" } else { "belongs to an ordinary user" };
    let fix = "check and remove it, or make Administrators its owner; then install again";
    Err(io::Error::new(io::ErrorKind::PermissionDenied, format!("{} {why}: {fix}", path.display())))
}
