//! Calls to the service control manager, for the node's service and the updater's.

use std::time::Duration;
use std::{io, ptr};

use windows_service::service::{
    Service, ServiceAccess, ServiceAction, ServiceActionType, ServiceControlAccept, ServiceErrorControl,
    ServiceExitCode, ServiceFailureActions, ServiceFailureResetPeriod, ServiceInfo, ServiceStartType,
    ServiceState, ServiceStatus, ServiceType,
};
use windows_service::service_control_handler::ServiceStatusHandle;
use windows_service::service_manager::{ServiceManager, ServiceManagerAccess};
use windows_sys::Win32::Foundation::{
    ERROR_INVALID_LEVEL, ERROR_SERVICE_ALREADY_RUNNING, ERROR_SERVICE_DOES_NOT_EXIST,
};
use windows_sys::Win32::System::Services::{
    ChangeServiceConfig2W, SERVICE_CONFIG, SERVICE_CONFIG_REQUIRED_PRIVILEGES_INFO,
    SERVICE_CONFIG_SERVICE_SID_INFO, SERVICE_REQUIRED_PRIVILEGES_INFOW, SERVICE_SID_INFO,
    SERVICE_SID_TYPE_UNRESTRICTED,
};

use super::ffi::{self, check, wide};
use crate::supervisor::STOP_TIMEOUT;

pub(super) const NODE_SERVICE: &str = "Quire";
/// Below `HKEY_LOCAL_MACHINE`.
pub(super) const NODE_SERVICE_KEY: &str = r"SYSTEM\CurrentControlSet\Services\Quire";
pub(super) const UPDATER_SERVICE: &str = "QuireUpdater";

/// The delays in seconds before successive restarts within an hour. The last one is repeated, and keeps a lasting
/// fault from filling the event log.
const RESTART_DELAYS: [u64; 3] = [5, 5, 60];
/// The only privilege of the services. Windows removes all others from the process, among them SeImpersonatePrivilege,
/// with which a service can become SYSTEM.
const PRIVILEGES: &str = "SeChangeNotifyPrivilege\0";

pub(super) fn io_error(error: windows_service::Error) -> io::Error {
    match error {
        windows_service::Error::Winapi(error) => error,
        other => io::Error::other(other),
    }
}

/// Treats the Windows error `code` as success.
fn ignore(code: u32, result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if ffi::is(&error, code) { Ok(()) } else { Err(error) })
}

fn connect(access: ServiceManagerAccess) -> io::Result<ServiceManager> {
    ServiceManager::local_computer(None::<&str>, ServiceManagerAccess::CONNECT | access).map_err(io_error)
}

pub(super) fn open(name: &str, access: ServiceAccess) -> io::Result<Service> {
    connect(ServiceManagerAccess::empty())?.open_service(name, access).map_err(io_error)
}

/// Starts a service, unless it is running.
pub(super) fn start(name: &str) -> io::Result<()> {
    let started = open(name, ServiceAccess::START)?.start::<&str>(&[]).map_err(io_error);
    ignore(ERROR_SERVICE_ALREADY_RUNNING, started)
}

/// Registers the updater next to this program as a service that runs as SYSTEM, unless that service exists. Windows
/// Installer could not add it in an upgrade without resetting the account and start type of the node's service.
pub(super) fn register_updater() -> io::Result<()> {
    if open(UPDATER_SERVICE, ServiceAccess::QUERY_STATUS).is_ok() {
        return Ok(());
    }

    let updater = ServiceInfo {
        name: UPDATER_SERVICE.into(),
        display_name: "Quire updater".into(),
        service_type: ServiceType::OWN_PROCESS,
        start_type: ServiceStartType::AutoStart,
        error_control: ServiceErrorControl::Normal,
        executable_path: std::env::current_exe()?.with_file_name("quire-updater.exe"),
        launch_arguments: vec!["run".into()],
        dependencies: Vec::new(),
        account_name: None,
        account_password: None,
    };

    connect(ServiceManagerAccess::CREATE_SERVICE)?
        .create_service(&updater, ServiceAccess::CHANGE_CONFIG)
        .and_then(|service| {
            service.set_description("Installs releases of Quire that a trusted publisher has signed.")
        })
        .map_err(io_error)
}

pub(super) fn unregister_updater() -> io::Result<()> {
    let deleted =
        open(UPDATER_SERVICE, ServiceAccess::DELETE).and_then(|service| service.delete().map_err(io_error));
    ignore(ERROR_SERVICE_DOES_NOT_EXIST, deleted)
}

/// Gives a service its SID, limits its privileges, gives it time to stop at a shutdown, and sets its recovery actions
/// unless it has some.
pub(super) fn configure(name: &str) -> io::Result<()> {
    let service =
        open(name, ServiceAccess::QUERY_CONFIG | ServiceAccess::CHANGE_CONFIG | ServiceAccess::START)?;

    add_service_sid(&service)?;
    limit_privileges(&service)?;
    service.set_preshutdown_timeout(STOP_TIMEOUT).map_err(io_error)?;
    set_default_recovery(&service)
}

/// Makes Windows add the service's SID to its token under any account. The access lists name only that SID.
fn add_service_sid(service: &Service) -> io::Result<()> {
    let sid = SERVICE_SID_INFO { dwServiceSidType: SERVICE_SID_TYPE_UNRESTRICTED };
    // SAFETY: the setting has this type.
    unsafe { change_setting(service, SERVICE_CONFIG_SERVICE_SID_INFO, &sid) }
}

fn limit_privileges(service: &Service) -> io::Result<()> {
    let mut names = wide(PRIVILEGES);
    let privileges = SERVICE_REQUIRED_PRIVILEGES_INFOW { pmszRequiredPrivileges: names.as_mut_ptr() };
    // SAFETY: the setting has this type, and the list ends with two zeros and outlives the call.
    unsafe { change_setting(service, SERVICE_CONFIG_REQUIRED_PRIVILEGES_INFO, &privileges) }
}

/// # Safety
/// `T` is the type of `setting`, and the pointers in `value` are valid.
unsafe fn change_setting<T>(service: &Service, setting: SERVICE_CONFIG, value: &T) -> io::Result<()> {
    // SAFETY: the handle is open, and the caller guarantees the value.
    let changed =
        check(unsafe { ChangeServiceConfig2W(service.raw_handle(), setting, ptr::from_ref(value).cast()) });

    // Wine lacks some settings.
    ignore(ERROR_INVALID_LEVEL, changed)
}

/// Makes Windows restart the service after a failure, unless it already has recovery actions.
fn set_default_recovery(service: &Service) -> io::Result<()> {
    if service.get_failure_actions().is_ok_and(|set| set.actions.is_some_and(|actions| !actions.is_empty())) {
        return Ok(());
    }

    let restart = |seconds| ServiceAction {
        action_type: ServiceActionType::Restart,
        delay: Duration::from_secs(seconds),
    };
    let actions = ServiceFailureActions {
        reset_period: ServiceFailureResetPeriod::After(Duration::from_secs(60 * 60)),
        reboot_msg: None,
        command: None,
        actions: Some(RESTART_DELAYS.map(restart).into()),
    };

    service.update_failure_actions(actions).map_err(io_error)?;
    ignore(ERROR_INVALID_LEVEL, service.set_failure_actions_on_non_crash_failures(true).map_err(io_error))
}

/// The state of the service that this process runs.
pub(super) enum OwnServiceState {
    Running(ServiceControlAccept),
    Stopping,
    Stopped { succeeded: bool },
}

pub(super) fn report(handle: ServiceStatusHandle, state: OwnServiceState) -> io::Result<()> {
    let stopped = ServiceStatus {
        service_type: ServiceType::OWN_PROCESS,
        current_state: ServiceState::Stopped,
        controls_accepted: ServiceControlAccept::empty(),
        exit_code: ServiceExitCode::NO_ERROR,
        checkpoint: 0,
        wait_hint: Duration::ZERO,
        process_id: None,
    };

    let status = match state {
        OwnServiceState::Running(controls_accepted) => {
            ServiceStatus { current_state: ServiceState::Running, controls_accepted, ..stopped }
        }
        OwnServiceState::Stopping => ServiceStatus {
            current_state: ServiceState::StopPending,
            checkpoint: 1,
            wait_hint: STOP_TIMEOUT,
            ..stopped
        },
        OwnServiceState::Stopped { succeeded: true } => stopped,
        OwnServiceState::Stopped { succeeded: false } => {
            ServiceStatus { exit_code: ServiceExitCode::ServiceSpecific(1), ..stopped }
        }
    };
    handle.set_service_status(status).map_err(io_error)
}
