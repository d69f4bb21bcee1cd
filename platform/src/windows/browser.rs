//! The processes of Edge or Chrome: finding the program, starting it confined, measuring and killing it.
//!
//! They are in a job object that only this node holds, so the system kills them when the node exits in any way.

use std::os::windows::io::{AsRawHandle as _, OwnedHandle};
use std::os::windows::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::{io, ptr};

use windows_sys::Win32::Foundation::{ERROR_INVALID_PARAMETER, HANDLE_FLAG_INHERIT, SetHandleInformation};
use windows_sys::Win32::System::Diagnostics::ToolHelp::{
    CreateToolhelp32Snapshot, TH32CS_SNAPTHREAD, THREADENTRY32, Thread32First, Thread32Next,
};
use windows_sys::Win32::System::JobObjects::{
    AssignProcessToJobObject, CreateJobObjectW, JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE,
    JOBOBJECT_EXTENDED_LIMIT_INFORMATION, JobObjectBasicProcessIdList, JobObjectExtendedLimitInformation,
    QueryInformationJobObject, SetInformationJobObject, TerminateJobObject,
};
use windows_sys::Win32::System::Threading::{
    CREATE_NO_WINDOW, CREATE_SUSPENDED, OpenProcess, OpenThread, PROCESS_QUERY_LIMITED_INFORMATION,
    ResumeThread, THREAD_SUSPEND_RESUME,
};
use windows_sys::Win32::UI::Shell::{FOLDERID_ProgramFiles, FOLDERID_ProgramFilesX86};

use super::ffi::{self, check, size_u32};
use crate::DevToolsPipes;

/// Paths below Program Files, in order of preference.
const PROGRAMS: [&str; 2] =
    [r"Microsoft\Edge\Application\msedge.exe", r"Google\Chrome\Application\chrome.exe"];

/// The environment variables that a Windows program needs.
const KEPT_VARIABLES: [&str; 9] = [
    "SystemRoot",
    "SystemDrive",
    "windir",
    "ProgramData",
    "ProgramFiles",
    "ProgramFiles(x86)",
    "USERPROFILE",
    "APPDATA",
    "LOCALAPPDATA",
];

/// Far more processes than the open pages ever need.
const MAX_MEMBERS: usize = 256;

/// An installed browser.
pub struct BrowserProgram(PathBuf);

impl BrowserProgram {
    /// Edge and Chrome, as far as they are installed for all users. An elevated process gets none, because a page that
    /// escapes the browser's sandbox would gain an administrator's rights.
    #[must_use]
    pub fn installed() -> Vec<BrowserProgram> {
        if super::access::is_elevated() {
            return Vec::new();
        }

        let folders = [FOLDERID_ProgramFilesX86, FOLDERID_ProgramFiles].map(|id| ffi::known_folder(&id).ok());
        let paths = PROGRAMS
            .iter()
            .flat_map(|program| folders.iter().flatten().map(move |folder| folder.join(program)));
        paths.filter(|path| path.is_file()).map(BrowserProgram).collect()
    }

    /// The command that starts the browser with `home` for its files, and without most of this node's environment,
    /// which may hold secrets.
    pub fn command(&self, home: &Path) -> io::Result<Command> {
        let mut command = Command::new(&self.0);
        // Without these flags the browser may restart itself, outside the job.
        command.args(["--do-not-de-elevate", "--edge-skip-compat-layer-relaunch"]);

        let kept = KEPT_VARIABLES.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)));
        command.env_clear().envs(kept).env("TEMP", home).env("TMP", home);
        command.current_dir(self.0.parent().unwrap_or(home));
        Ok(command)
    }
}

/// Where the browser's directories go.
pub fn homes_dir(private: &Path) -> io::Result<PathBuf> {
    std::path::absolute(private)
}

/// Creates a directory for the browser alone. Fails if it exists, because another user may have prepared it.
pub fn create_home(path: &Path) -> io::Result<()> {
    super::files::create_private_dir(path)
}

fn open_process(id: u32) -> io::Result<OwnedHandle> {
    // SAFETY: the call opens a handle.
    unsafe { ffi::own(OpenProcess(PROCESS_QUERY_LIMITED_INFORMATION, 0, id)) }
}

/// Whether a process with this id exists.
#[must_use]
pub fn process_exists(id: u32) -> bool {
    !open_process(id).is_err_and(|error| ffi::is(&error, ERROR_INVALID_PARAMETER))
}

/// `JOBOBJECT_BASIC_PROCESS_ID_LIST`, with room for its ids.
#[repr(C)]
struct MemberList {
    assigned: u32,
    listed: u32,
    ids: [usize; MAX_MEMBERS],
}

/// A process and its descendants. Dropping it kills them.
pub struct ProcessGroup(OwnedHandle);

impl ProcessGroup {
    /// Starts the command of a [`BrowserProgram`]. The process is suspended until it is in the job, so that none of its
    /// children starts outside.
    pub fn spawn(mut command: Command) -> io::Result<(Child, ProcessGroup, DevToolsPipes)> {
        let job = create_kill_on_close_job()?;

        // `input` and `output` must stay open until the child has inherited them.
        let (input, commands) = io::pipe()?;
        let (messages, output) = io::pipe()?;
        let handles = [input.as_raw_handle(), output.as_raw_handle()];
        for handle in handles {
            // SAFETY: the handle is open.
            check(unsafe { SetHandleInformation(handle, HANDLE_FLAG_INHERIT, HANDLE_FLAG_INHERIT) })?;
        }

        command.arg(format!("--remote-debugging-io-pipes={},{}", handles[0].addr(), handles[1].addr()));
        command.stdin(Stdio::null()).stdout(Stdio::null());
        let mut child = command.creation_flags(CREATE_SUSPENDED | CREATE_NO_WINDOW).spawn()?;

        // SAFETY: both handles are open.
        let assigned = check(unsafe { AssignProcessToJobObject(job.as_raw_handle(), child.as_raw_handle()) });
        if let Err(error) = assigned.and_then(|()| resume(child.id())) {
            drop(child.kill());
            return Err(error);
        }

        Ok((child, ProcessGroup(job), DevToolsPipes { commands, messages }))
    }

    /// Kills the whole group.
    pub fn kill(&self) {
        // SAFETY: the handle is open.
        unsafe { TerminateJobObject(self.0.as_raw_handle(), 1) };
    }

    /// The ids of the group's running processes.
    #[must_use]
    pub fn members(&self) -> Vec<u32> {
        let mut list = MemberList { assigned: 0, listed: 0, ids: [0; MAX_MEMBERS] };
        // SAFETY: the size passed is the list's. If the list is too short, the call fails, but still fills it.
        unsafe {
            QueryInformationJobObject(
                self.0.as_raw_handle(),
                JobObjectBasicProcessIdList,
                (&raw mut list).cast(),
                size_u32::<MemberList>(),
                ptr::null_mut(),
            );
        }

        list.ids.iter().take(list.listed as usize).map(|id| *id as u32).collect()
    }

    /// The group's private memory.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        let private_bytes = |id: u32| {
            let process = open_process(id).ok()?;
            // SAFETY: the handle is open.
            let memory = unsafe { ffi::process_memory(process.as_raw_handle()) }?;
            // The working set includes shared pages, and the commit charge includes pages that were never used.
            Some(memory.WorkingSetSize.min(memory.PagefileUsage) as u64)
        };

        self.members().into_iter().filter_map(private_bytes).sum()
    }
}

/// Creates a job object whose processes are killed when its handle is closed.
fn create_kill_on_close_job() -> io::Result<OwnedHandle> {
    // SAFETY: the call opens a handle.
    let job = unsafe { ffi::own(CreateJobObjectW(ptr::null(), ptr::null())) }?;

    let mut limits = JOBOBJECT_EXTENDED_LIMIT_INFORMATION::default();
    limits.BasicLimitInformation.LimitFlags = JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE;
    // SAFETY: the handle is open, and the size passed is that of `limits`.
    check(unsafe {
        SetInformationJobObject(
            job.as_raw_handle(),
            JobObjectExtendedLimitInformation,
            (&raw const limits).cast(),
            size_u32::<JOBOBJECT_EXTENDED_LIMIT_INFORMATION>(),
        )
    })?;
    Ok(job)
}

/// Resumes the threads of a process that was created suspended. `Child` does not expose its thread's handle.
fn resume(process: u32) -> io::Result<()> {
    let mut entry = THREADENTRY32 { dwSize: size_u32::<THREADENTRY32>(), ..Default::default() };
    // SAFETY: the calls open handles or fill the entry, whose `dwSize` is its size.
    unsafe {
        let threads = ffi::own(CreateToolhelp32Snapshot(TH32CS_SNAPTHREAD, 0))?;
        let mut found = Thread32First(threads.as_raw_handle(), &raw mut entry);
        while found != 0 {
            if entry.th32OwnerProcessID == process {
                let thread = ffi::own(OpenThread(THREAD_SUSPEND_RESUME, 0, entry.th32ThreadID))?;
                ResumeThread(thread.as_raw_handle());
            }
            found = Thread32Next(threads.as_raw_handle(), &raw mut entry);
        }
    }
    Ok(())
}
