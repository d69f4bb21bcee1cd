//! Child processes that do not outlive a test, and helpers to run commands and poll for a condition.
//!
//! A child writes to a log file and is killed on drop. Where `setpriv` is installed, the kernel also kills it
//! if its parent dies in any other way.

use crate::supervision::{self, WaitDeadline};
use anyhow::{Context, Result, bail};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use quire_test_support::{Need, skip};
use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net as unix;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Interval between two checks of an awaited condition.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Ports for servers under test. They lie below the ephemeral range, from which any other socket could take a port before its
/// server has started, or while it restarts.
const TEST_PORTS: std::ops::Range<u16> = 24_000..32_000;
/// How many of a log's last lines a failure shows.
const LOG_TAIL_LINES: usize = 40;

/// Set when the user interrupts the program. [`wait`] and [`run`] then fail at once.
static INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Makes every wait of this process end with an error from now on.
pub fn interrupt() {
    INTERRUPTED.store(true, Ordering::Relaxed);
}

/// Whether [`interrupt`] was called.
#[must_use]
pub fn interrupted() -> bool {
    INTERRUPTED.load(Ordering::Relaxed)
}

/// A program that had to keep running has exited. [`wait`] fails at once on this error.
#[derive(Debug)]
pub struct UnexpectedExit(String);

impl std::fmt::Display for UnexpectedExit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for UnexpectedExit {}

/// A running program and its log.
#[derive(Debug)]
pub struct ChildProcess {
    name: String,
    child: Child,
    log: PathBuf,
    exit_status: Option<ExitStatus>,
}

impl ChildProcess {
    /// Starts `program` with stdout and stderr appended to `log`, in a process group of its own.
    pub fn start<S: AsRef<OsStr>>(
        name: &str,
        program: &Path,
        args: &[S],
        log: &Path,
    ) -> Result<ChildProcess> {
        ChildProcess::start_with(name, program, args, log, &[])
    }

    /// Like [`ChildProcess::start`], with environment variables.
    pub fn start_with<S: AsRef<OsStr>>(
        name: &str,
        program: &Path,
        args: &[S],
        log: &Path,
        environment: &[(&str, &Path)],
    ) -> Result<ChildProcess> {
        let output = OpenOptions::new().create(true).append(true).open(log);
        let output = output.with_context(|| format!("open the log {}", log.display()))?;

        let mut command = child_command(program);
        command.args(args).envs(environment.iter().copied());
        command.stdin(Stdio::null()).stdout(output.try_clone().context("share the log")?).stderr(output);

        let child = command.process_group(0).spawn();
        let child = child.with_context(|| format!("start {} ({})", name, program.display()))?;
        supervision::add_program(name, child.id(), log);
        Ok(ChildProcess { name: name.to_owned(), child, log: log.to_owned(), exit_status: None })
    }

    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Its exit status, once it has ended.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        if self.exit_status.is_none() {
            self.exit_status = self.child.try_wait().ok().flatten();
        }
        self.exit_status
    }

    /// Fails if the process has exited, with an error that also ends any [`wait`].
    pub fn ensure_running(&mut self) -> Result<()> {
        match self.exit_status() {
            None => Ok(()),
            Some(status) => {
                Err(UnexpectedExit(format!("{} ended with {status}\n{}", self.name, self.tail())).into())
            }
        }
    }

    /// Kills it with SIGKILL, like a power cut, and waits until it is gone.
    pub fn kill(&mut self) {
        if self.exit_status().is_none() {
            // The whole group: a program may have started others.
            self.signal(Signal::SIGKILL);
            self.exit_status = self.child.wait().ok();
        }
    }

    /// Sends SIGTERM and waits for the exit. After `timeout`, kills the process and fails.
    pub fn terminate(&mut self, timeout: Duration) -> Result<ExitStatus> {
        if self.exit_status().is_none() {
            self.signal(Signal::SIGTERM);
        }

        let deadline = Instant::now() + timeout;
        loop {
            if let Some(status) = self.exit_status() {
                return Ok(status);
            }
            if Instant::now() > deadline {
                self.kill();
                bail!("{} did not end within {timeout:?} of SIGTERM\n{}", self.name, self.tail());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }

    /// Sends a signal to its process group.
    pub fn signal(&self, signal: Signal) {
        if let Ok(id) = i32::try_from(self.child.id()) {
            let _ = kill(Pid::from_raw(-id), signal);
        }
    }

    /// The whole log so far.
    #[must_use]
    pub fn log(&self) -> String {
        std::fs::read(&self.log).map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
    }

    /// The log's last lines, for an error message.
    #[must_use]
    pub fn tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let tail = &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..];
        format!("--- {} ({} lines, the last {})\n{}\n", self.name, lines.len(), tail.len(), tail.join("\n"))
    }

    /// The log's ERROR lines and panics. Each of them needs a human's attention.
    #[must_use]
    pub fn errors(&self) -> Vec<String> {
        self.log()
            .lines()
            .filter(|line| is_error(line))
            .map(|line| format!("{}: {line}", self.name))
            .collect()
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            print_stderr(&self.tail());
            print_stderr(&self.errors().join("\n"));
        }
    }
}

fn is_error(line: &str) -> bool {
    let is_text_error = line.split_whitespace().take(3).any(|word| word == "ERROR");
    let is_json_error = line.contains("\"level\":\"ERROR\"");
    let is_panic = line.starts_with("thread '") && line.contains("panicked at");
    is_text_error || is_json_error || is_panic
}

/// Turns a program's result into its exit code, and prints an error as one line on stderr.
pub fn exit_code_of(program: &str, result: Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            print_stderr(&format!("{program}: {error:#}"));
            ExitCode::FAILURE
        }
    }
}

/// Writes to stderr, which the test runner shows for a failed test.
pub fn print_stderr(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// A command whose process dies with its parent. `setpriv --pdeathsig` makes the kernel kill the child when
/// the thread that started it ends, however it ends; without `setpriv` only [`Drop`] does. The caller's
/// `QUIRE_…` variables are removed, because each can set an option of the program under test.
pub fn child_command(program: &Path) -> Command {
    let setpriv = Path::new("/usr/bin/setpriv");
    let mut command = if setpriv.exists() {
        let mut command = Command::new(setpriv);
        command.args(["--pdeathsig", "KILL", "--"]).arg(program);
        command
    } else {
        Command::new(program)
    };

    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("QUIRE_")) {
        command.env_remove(name);
    }
    command.env("NO_COLOR", "1");
    command
}

/// Exit status and output of a finished command.
#[derive(Debug, Clone)]
pub struct CommandOutput {
    /// The command line, for messages.
    pub command: String,
    /// Exit status; -1 when a signal ended it.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl CommandOutput {
    /// Returns stdout if the command exited with 0. Otherwise the error has the command line and all output.
    pub fn ok(self) -> Result<String> {
        if self.code != 0 {
            bail!("{} exited with {}\n{}{}", self.command, self.code, self.stdout, self.stderr);
        }
        Ok(self.stdout)
    }

    /// Parses each line of stdout as JSON. Fails unless the command exited with 0.
    pub fn json(self) -> Result<Vec<serde_json::Value>> {
        let command = self.command.clone();
        let parse =
            |line: &str| serde_json::from_str(line).with_context(|| format!("{command} printed {line:?}"));
        self.ok()?.lines().map(parse).collect()
    }
}

/// Runs a program, which must exit within `timeout`. Its output goes to files, because a full pipe would block it.
pub fn run<S: AsRef<OsStr>>(program: &Path, args: &[S], timeout: Duration) -> Result<CommandOutput> {
    run_watched(program, args, timeout, POLL_INTERVAL, |_| {})
}

/// Like [`run`], and calls `watch` with the process id at least once per `interval`.
pub fn run_watched<S: AsRef<OsStr>>(
    program: &Path,
    args: &[S],
    timeout: Duration,
    interval: Duration,
    mut watch: impl FnMut(u32),
) -> Result<CommandOutput> {
    let words: Vec<_> = args.iter().map(|arg| arg.as_ref().to_string_lossy().into_owned()).collect();
    let name = program.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let command_line = format!("{name} {}", words.join(" "));

    let stdout = tempfile::tempfile()?;
    let stderr = tempfile::tempfile()?;
    let mut command = child_command(program);
    command.args(args).stdin(Stdio::null()).process_group(0);
    command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
    let child = command.spawn().with_context(|| format!("start {command_line}"))?;
    let mut process =
        ChildProcess { name: command_line.clone(), child, log: PathBuf::new(), exit_status: None };

    let what = format!("a command of {name} to end");
    let mut deadline = WaitDeadline::after(timeout);
    let mut pause = Duration::from_millis(2);
    let status = loop {
        if let Some(status) = process.exit_status() {
            break status;
        }
        if interrupted() {
            bail!("interrupted");
        }
        if deadline.has_passed(&what) {
            process.kill();
            bail!(
                "{command_line} did not end within {timeout:?}\n{}{}",
                read_from_start(stdout)?,
                read_from_start(stderr)?
            );
        }

        watch(process.id());
        std::thread::sleep(pause);
        pause = (pause * 2).min(interval);
    };

    Ok(CommandOutput {
        command: command_line,
        code: status.code().unwrap_or(-1),
        stdout: read_from_start(stdout)?,
        stderr: read_from_start(stderr)?,
    })
}

/// The library that gives a process another date through `LD_PRELOAD`. Skips the test where it is not installed.
#[must_use]
pub fn faketime() -> Option<PathBuf> {
    let dirs = ["/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/lib"];
    let found =
        dirs.iter().map(|dir| Path::new(dir).join("faketime/libfaketimeMT.so.1")).find(|path| path.is_file());
    if found.is_none() {
        skip(Need::Tool, "libfaketime is not installed");
    }
    found
}

/// The host's real time, even if this process runs with a faked clock. libfaketime's offsets count from it.
pub fn real_unix_seconds() -> Result<i64> {
    let date = run(Path::new("/usr/bin/env"), &["-u", "LD_PRELOAD", "date", "+%s"], Duration::from_secs(30))?;
    Ok(date.ok()?.trim().parse()?)
}

/// Copies a directory recursively with its metadata, using `cp -a`.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    let args = [OsStr::new("-a"), OsStr::new("--"), from.as_os_str(), to.as_os_str()];
    run(Path::new("/bin/cp"), &args, Duration::from_secs(30))?.ok().map(drop)
}

fn read_from_start(mut file: File) -> Result<String> {
    use std::io::Seek;
    file.rewind()?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Polls `check` until it succeeds, fails with [`UnexpectedExit`] or times out. The error includes the last
/// failure.
pub fn wait<T>(what: &str, timeout: Duration, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let mut deadline = WaitDeadline::after(timeout);
    loop {
        match check() {
            Ok(found) => return Ok(found),
            Err(_) if interrupted() => bail!("interrupted"),
            Err(reason) if reason.is::<UnexpectedExit>() => {
                return Err(reason.context(format!("waited for {what}")));
            }
            Err(reason) if deadline.has_passed(what) => {
                return Err(reason.context(format!("waited {timeout:?} for {what}")));
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}

/// A free TCP port of `host`, which no other test gets while this process runs.
pub fn free_tcp_port(host: IpAddr) -> Result<u16> {
    reserve_port(|port| TcpListener::bind((host, port)).is_ok())
        .with_context(|| format!("find a free TCP port of {host}"))
}

/// A free UDP port of `host`, which no other test gets while this process runs.
pub fn free_udp_port(host: IpAddr) -> Result<u16> {
    reserve_port(|port| UdpSocket::bind((host, port)).is_ok())
        .with_context(|| format!("find a free UDP port of {host}"))
}

/// Reserves one of [`TEST_PORTS`]. The lock is an abstract Unix socket, which the kernel releases when this process ends.
fn reserve_port(is_free: impl Fn(u16) -> bool) -> Option<u16> {
    let first = rand::random_range(TEST_PORTS);
    (first..TEST_PORTS.end).chain(TEST_PORTS.start..first).find(|port| {
        let name = unix::SocketAddr::from_abstract_name(format!("quire-test-port-{port}"));
        let lock = name.and_then(|name| unix::UnixDatagram::bind_addr(&name));
        let Ok(lock) = lock else { return false };
        if !is_free(*port) {
            return false;
        }

        std::mem::forget(lock);
        true
    })
}

/// The status and body of a GET over plain HTTP/1.1.
pub fn http_get(address: SocketAddr, path: &str) -> Result<(u16, String)> {
    http_get_with_token(address, path, None)
}

/// Like [`http_get`], with a bearer token.
pub fn http_get_with_token(address: SocketAddr, path: &str, token: Option<&str>) -> Result<(u16, String)> {
    let authorization = token.map(|token| format!("Authorization: Bearer {token}\r\n")).unwrap_or_default();
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(2))
        .with_context(|| format!("connect to {address}"))?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    write!(stream, "GET {path} HTTP/1.1\r\nHost: {address}\r\n{authorization}Connection: close\r\n\r\n")?;

    let mut response = Vec::new();
    stream.read_to_end(&mut response).with_context(|| format!("read from {address}"))?;
    let response = String::from_utf8_lossy(&response);

    let status = response.split(' ').nth(1).and_then(|word| word.parse().ok());
    let body = response.split_once("\r\n\r\n").map_or("", |(_, body)| body);
    Ok((status.with_context(|| format!("{address} does not speak HTTP: {response:.80}"))?, body.to_owned()))
}

/// Raises the limit of open files to `wanted`, or as far as the host allows. The usual 1,024 is too low for a process
/// with many sockets.
pub fn raise_file_limit(wanted: u64) {
    if let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE)
        && soft < wanted
        && setrlimit(Resource::RLIMIT_NOFILE, wanted, hard.max(wanted)).is_err()
    {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}

/// Whether this program comes from Cargo's unoptimised profile.
#[must_use]
pub fn is_debug_build() -> bool {
    std::env::current_exe().is_ok_and(|program| program.iter().any(|folder| folder == "debug"))
}

/// Whether a process exists.
#[must_use]
pub fn process_exists(id: u32) -> bool {
    Path::new(&format!("/proc/{id}")).exists()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_log_check_counts_only_error_level_lines_and_panics_as_errors() {
        assert!(is_error("2026-11-22T11:00:00.0Z ERROR quire::leader: cannot write"));
        assert!(is_error(r#"{"timestamp":"…","level":"ERROR","fields":{}}"#));
        assert!(is_error("thread 'main' panicked at src/main.rs:1:1:"));
        assert!(!is_error("2026-11-22T11:00:00.0Z  INFO quire: the word ERROR in a message"));
    }

    #[test]
    fn port_reserved_for_a_test_is_not_given_out_again() {
        let port = free_tcp_port([127, 0, 0, 1].into()).unwrap();
        assert!(TEST_PORTS.contains(&port));
        assert_eq!(reserve_port(|other| other == port), None);
    }

    #[test]
    fn dropping_a_child_process_kills_it() {
        let dir = tempfile::tempdir().unwrap();
        let process =
            ChildProcess::start("sleep", Path::new("/bin/sleep"), &["60"], &dir.path().join("log")).unwrap();
        let id = process.id();
        assert!(process_exists(id));

        drop(process);
        assert!(!process_exists(id));
    }

    #[test]
    fn supervised_wait_outlasts_its_timeout_and_fails_when_a_program_ends() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        let _supervision = supervision::Supervision::begin();
        let mut process = ChildProcess::start("sleep", Path::new("/bin/sleep"), &["600"], &log).unwrap();

        let mut polls = 0;
        let result: Result<()> = wait("nothing", Duration::ZERO, || {
            polls += 1;
            assert!(polls <= 3, "the wait outlasted the program");
            if polls == 3 {
                process.kill();
            }
            bail!("not yet")
        });

        assert!(result.is_err());
        assert_eq!(polls, 3);
        assert_eq!(supervision::ended_program(), Some(("sleep".to_owned(), log)));
    }

    #[test]
    fn command_runner_returns_exit_code_stdout_and_stderr() {
        let args = ["-c", "echo out; echo err >&2; exit 3"];
        let output = run(Path::new("/bin/sh"), &args, Duration::from_secs(20)).unwrap();
        assert_eq!((output.code, output.stdout.as_str(), output.stderr.as_str()), (3, "out\n", "err\n"));
        assert!(output.ok().unwrap_err().to_string().contains("exited with 3"));
    }

    #[test]
    fn command_runner_fails_when_the_command_exceeds_its_timeout() {
        let error = run(Path::new("/bin/sleep"), &["60"], Duration::from_millis(50)).unwrap_err();
        assert!(error.to_string().contains("did not end"));
    }
}
