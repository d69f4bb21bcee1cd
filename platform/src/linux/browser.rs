//! Chromium's processes: finding the program, starting it confined, measuring and killing it.
//!
//! Chromium is started through `setpriv --pdeathsig KILL`, so the kernel kills it when this node exits in any way,
//! `kill -9` included; its children then exit. A node that runs as root starts Chromium as an unprivileged user:
//! Chromium's sandbox then works, and code that escapes the sandbox owns nothing.

use std::collections::BTreeSet;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::{fs, io};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, Uid, User};

use crate::DevToolsPipes;

/// Chromium expects its DevTools pipes as descriptors 3 and 4, and `Command` can set only 0 to 2.
const MOVE_PIPES: &str = r#"exec "$@" 3<&0 4>&1 </dev/null >/dev/null"#;

/// The programs behind the packages' scripts, which would add flags of their own.
const KNOWN_PATHS: [&str; 3] = [
    "/usr/lib/chromium/chromium",
    "/usr/lib64/chromium-browser/chromium-browser",
    "/opt/google/chrome/chrome",
];
const NAMES: [&str; 4] = ["chromium", "chromium-browser", "google-chrome-stable", "google-chrome"];

/// A larger file is no script.
const MAX_SCRIPT_BYTES: u64 = 64 << 10;

/// The working directory, which is the browser's home. Chromium puts a socket below `TMPDIR`, and a socket's path holds
/// only 107 bytes.
const SHORT_HOME: &str = "/proc/self/cwd";

/// An installed browser.
pub struct BrowserProgram {
    chromium: PathBuf,
    setpriv: PathBuf,
}

impl BrowserProgram {
    /// The installed browsers, best first. There are none without setpriv.
    #[must_use]
    pub fn installed() -> Vec<BrowserProgram> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let folders: Vec<PathBuf> = std::env::split_paths(&path).collect();
        let Some(setpriv) = folders.iter().map(|folder| folder.join("setpriv")).find(|file| file.is_file())
        else {
            return Vec::new();
        };

        let programs = find_programs(&KNOWN_PATHS.map(PathBuf::from), &folders);
        programs.into_iter().map(|chromium| BrowserProgram { chromium, setpriv: setpriv.clone() }).collect()
    }

    /// The command that starts the browser with `home` for its files, and without this node's environment, which may
    /// hold secrets.
    pub fn command(&self, home: &Path) -> io::Result<Command> {
        let mut command = Command::new("/bin/sh");
        command.args(["-c", MOVE_PIPES, "sh"]).arg(&self.setpriv).args(["--pdeathsig", "KILL"]);

        // The service has the capability to bind the trap port, which Chromium does not need.
        command.arg("--ambient-caps=-all");
        if let Some(user) = other_user()? {
            command
                .arg(format!("--reuid={}", user.uid))
                .arg(format!("--regid={}", user.gid))
                .arg("--clear-groups");
        }

        command.arg("--").arg(&self.chromium).current_dir(home);
        command
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("LANG", "C.UTF-8")
            .env("HOME", home)
            .env("TMPDIR", SHORT_HOME);
        Ok(command)
    }
}

fn find_programs(known: &[PathBuf], folders: &[PathBuf]) -> Vec<PathBuf> {
    let named = NAMES.iter().flat_map(|name| folders.iter().map(move |folder| folder.join(name)));

    let mut seen = BTreeSet::new();
    let is_usable = |file: &PathBuf| {
        fs::canonicalize(file).is_ok_and(|real| real.is_file() && !is_snap(&real) && seen.insert(real))
    };
    known.iter().cloned().chain(named).filter(is_usable).collect()
}

/// Whether a file is snap's launcher, a part of a snap, or a script that starts one, as Ubuntu's `chromium-browser` is. A snap
/// needs privileges that the service lacks, and cannot use the node's directories.
fn is_snap(real: &Path) -> bool {
    let is_small = fs::metadata(real).is_ok_and(|file| file.len() <= MAX_SCRIPT_BYTES);
    let script = if is_small { fs::read_to_string(real).unwrap_or_default() } else { String::new() };

    real.ends_with("snap")
        || real.starts_with("/snap")
        || script.contains("/snap/bin/")
        || script.contains("snap run")
}

/// The user that the browser runs as, if that is not the node's.
fn other_user() -> io::Result<Option<User>> {
    Ok(if Uid::effective().is_root() { User::from_name("nobody")? } else { None })
}

/// Where the browser's directories go: in `private`, unless it runs as another user.
pub fn homes_dir(private: &Path) -> io::Result<PathBuf> {
    std::path::absolute(if other_user()?.is_some() { std::env::temp_dir() } else { private.to_owned() })
}

/// Creates a directory for the browser alone. Fails if it exists, because another user may have prepared it.
pub fn create_home(path: &Path) -> io::Result<()> {
    super::files::create_private_dir(path)?;
    let Some(user) = other_user()? else { return Ok(()) };
    std::os::unix::fs::lchown(path, Some(user.uid.as_raw()), Some(user.gid.as_raw()))
}

/// Whether a process with this id exists.
#[must_use]
pub fn process_exists(id: u32) -> bool {
    Path::new("/proc").join(id.to_string()).exists()
}

/// A process and its descendants.
pub struct ProcessGroup(Pid);

impl ProcessGroup {
    /// Starts the command of a [`BrowserProgram`]. The process is killed when the calling thread exits, so that thread
    /// has to wait for it.
    pub fn spawn(mut command: Command) -> io::Result<(Child, ProcessGroup, DevToolsPipes)> {
        let (input, commands) = io::pipe()?;
        let (messages, output) = io::pipe()?;

        let child = command.stdin(input).stdout(output).process_group(0).spawn()?;
        let group = ProcessGroup(Pid::from_raw(child.id().cast_signed()));
        Ok((child, group, DevToolsPipes { commands, messages }))
    }

    /// Kills the whole group. Must not be called after the first process was waited for, because its id may then
    /// belong to another group.
    pub fn kill(&self) {
        // This fails if the group has already exited, which is fine.
        let _ = killpg(self.0, Signal::SIGKILL);
    }

    /// The ids of the group's running processes (proc(5)).
    #[must_use]
    pub fn members(&self) -> Vec<u32> {
        let group = self.0.to_string();
        let is_member = |id: &u32| {
            let stat = fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_default();
            // State, parent and group follow the name, which may contain any character.
            let mut fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
            fields.next().is_some_and(|state| state != "Z") && fields.nth(1) == Some(group.as_str())
        };

        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).filter(is_member).collect()
    }

    /// The group's resident memory, without shared pages.
    #[must_use]
    pub fn memory_bytes(&self) -> u64 {
        const PAGE_BYTES: u64 = 4096;
        let private_pages = |id: u32| {
            let statm = fs::read_to_string(format!("/proc/{id}/statm")).unwrap_or_default();
            let mut fields = statm.split_whitespace().skip(1).map(|field| field.parse::<u64>().unwrap_or(0));
            let resident = fields.next().unwrap_or(0);
            let shared = fields.next().unwrap_or(0);
            resident.saturating_sub(shared)
        };

        self.members().into_iter().map(private_pages).sum::<u64>() * PAGE_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snaps_are_skipped_so_that_chrome_is_found_on_ubuntu() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str| dir.path().join(name);
        fs::write(file("snap"), "launcher").unwrap();
        std::os::unix::fs::symlink(file("snap"), file("chromium")).unwrap();
        fs::write(file("chromium-browser"), "#!/bin/sh\nexec /snap/bin/chromium \"$@\"\n").unwrap();

        let find = || find_programs(&[file("absent")], &[dir.path().to_owned()]);
        assert_eq!(find(), Vec::<PathBuf>::new());

        fs::write(file("google-chrome-stable"), "#!/bin/sh\n").unwrap();
        std::os::unix::fs::symlink(file("google-chrome-stable"), file("google-chrome")).unwrap();
        assert_eq!(find(), [file("google-chrome-stable")]);
    }
}
