//! Waiting for the demo's programs on a busy machine.
//!
//! A test fails when a wait times out. Under a [`Supervision`], a wait instead lasts while all started programs run,
//! and prints what it waits for.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;

/// Interval between two lines about one wait.
const NOTICE_INTERVAL: Duration = Duration::from_secs(15);
/// Timeout of a supervised wait, for a demo that was left running unattended.
const SUPERVISED_TIMEOUT: Duration = Duration::from_secs(6 * 3600);

thread_local! {
    /// The programs that this thread has started under a supervision. `None` without one.
    static PROGRAMS: RefCell<Option<Vec<SupervisedProgram>>> = const { RefCell::new(None) };
}

struct SupervisedProgram {
    name: String,
    pid: Pid,
    log: PathBuf,
}

impl SupervisedProgram {
    /// Leaves the exit status to the program's owner.
    fn is_running(&self) -> bool {
        let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
        waitid(Id::Pid(self.pid), flags) == Ok(WaitStatus::StillAlive)
    }
}

/// Supervises the waits of this thread until it is dropped.
#[derive(Debug)]
pub struct Supervision(());

impl Supervision {
    #[must_use]
    pub fn begin() -> Supervision {
        PROGRAMS.set(Some(Vec::new()));
        Supervision(())
    }
}

impl Drop for Supervision {
    fn drop(&mut self) {
        PROGRAMS.set(None);
    }
}

/// Adds a child process to this thread's supervision, if there is one.
pub(crate) fn add_program(name: &str, id: u32, log: &Path) {
    let program = SupervisedProgram {
        name: name.to_owned(),
        pid: Pid::from_raw(id.cast_signed()),
        log: log.to_owned(),
    };
    PROGRAMS.with_borrow_mut(|programs| programs.as_mut().map(|programs| programs.push(program)));
}

/// The name and log of the first supervised program that has ended.
#[must_use]
pub fn ended_program() -> Option<(String, PathBuf)> {
    PROGRAMS.with_borrow(|programs| {
        let ended = programs.iter().flatten().find(|program| !program.is_running())?;
        Some((ended.name.clone(), ended.log.clone()))
    })
}

/// The end of one wait.
pub(crate) struct WaitDeadline {
    started: Instant,
    timeout: Duration,
    next_notice: Duration,
}

impl WaitDeadline {
    pub(crate) fn after(timeout: Duration) -> WaitDeadline {
        WaitDeadline { started: Instant::now(), timeout, next_notice: NOTICE_INTERVAL }
    }

    /// Whether to stop waiting for `what`.
    #[expect(clippy::print_stderr, reason = "the demo's user reads it")]
    pub(crate) fn has_passed(&mut self, what: &str) -> bool {
        let waited = self.started.elapsed();
        if PROGRAMS.with_borrow(Option::is_none) {
            return waited > self.timeout;
        }

        if waited > self.next_notice {
            eprintln!("waiting    for {what} ({} s so far)", waited.as_secs());
            self.next_notice = waited + NOTICE_INTERVAL;
        }
        ended_program().is_some() || waited > SUPERVISED_TIMEOUT
    }
}
