//! The checks of `quire doctor` that depend on the system. They change nothing.

use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::unistd::Uid;

use crate::Diagnosis;

fn ok(what: impl Into<String>) -> Diagnosis {
    Diagnosis::Ok(what.into())
}

fn note(what: impl Into<String>, fix: impl Into<String>) -> Diagnosis {
    Diagnosis::Note(what.into(), fix.into())
}

fn problem(what: impl Into<String>, fix: impl Into<String>) -> Diagnosis {
    Diagnosis::Problem(what.into(), fix.into())
}

/// Checks who has access to the data directory.
pub fn data_directory(dir: &Path) -> io::Result<Diagnosis> {
    let meta = fs::metadata(dir)?;
    let owner = meta.uid();
    let mode = meta.permissions().mode() & 0o777;
    let me = Uid::effective().as_raw();
    let shown = dir.display();

    if owner != me && me != 0 {
        let what = format!("{shown} belongs to user {owner}, but this process runs as user {me}");
        return Ok(problem(what, format!("run as user {owner}, or `chown -R {me} {shown}`")));
    }
    if mode & 0o077 != 0 {
        let what = format!("{shown} has mode {mode:03o}: other users of this machine may look into it");
        return Ok(problem(what, format!("`chmod 700 {shown}`")));
    }

    Ok(ok(format!("{shown}, mode {mode:03o}, of user {owner}")))
}

/// Checks that other users cannot read a file.
pub fn secret_file(path: &Path) -> io::Result<Option<Diagnosis>> {
    let mode = fs::metadata(path)?.permissions().mode() & 0o777;
    if mode & 0o077 == 0 {
        return Ok(None);
    }

    let shown = path.display();
    let what = format!("{shown} has mode {mode:03o}: other users may read it");
    Ok(Some(problem(what, format!("`chmod 600 {shown}`; a user who read it can act as this node"))))
}

/// Checks the file system that holds the data directory.
#[must_use]
pub fn file_system(dir: &Path) -> Diagnosis {
    match fs::read_to_string("/proc/self/mountinfo") {
        Ok(mounts) => evaluate_mounts(&mounts, &dir.canonicalize().unwrap_or_else(|_| dir.to_owned())),
        Err(error) => note(format!("/proc/self/mountinfo: {error}"), ""),
    }
}

/// `mounts` is the text of /proc/self/mountinfo (proc(5)).
fn evaluate_mounts(mounts: &str, dir: &Path) -> Diagnosis {
    let containing = mounts.lines().filter_map(Mount::parse).filter(|mount| dir.starts_with(&mount.point));
    // Of several mounts on the same point, the last one is visible.
    let Some(mount) = containing.max_by_key(|mount| mount.point.as_os_str().len()) else {
        return note("not known", "");
    };

    let what = format!("{} on {}", mount.kind, mount.point.display());
    let local_disk_fix = "put the data directory on a local disk (ext4, xfs, btrfs, zfs)";
    if mount.read_only {
        return problem(format!("{what} is mounted read-only"), "mount it for writing");
    }

    match mount.kind.as_str() {
        "tmpfs" | "ramfs" => {
            problem(format!("{what} is in memory: all data is lost at a reboot"), local_disk_fix)
        }
        "nfs" | "nfs4" | "cifs" | "smb3" | "9p" | "virtiofs" | "ceph" | "glusterfs" => problem(
            format!("{what} is a network file system: locks and fsync are unreliable"),
            local_disk_fix,
        ),
        kind if kind.starts_with("fuse") => {
            problem(format!("{what}: locks and fsync of FUSE are unreliable"), local_disk_fix)
        }
        "overlay" | "aufs" => note(
            format!("{what} is a container's own layer: the node is lost with its container"),
            "give the container a volume for the data directory",
        ),
        _ => ok(what),
    }
}

struct Mount {
    point: PathBuf,
    kind: String,
    read_only: bool,
}

impl Mount {
    /// Parses a line such as `36 35 98:0 / /var rw,noatime shared:1 - ext4 /dev/sda1 rw`.
    fn parse(line: &str) -> Option<Mount> {
        let (left, right) = line.split_once(" - ")?;
        let mut left = left.split(' ').skip(4);
        let point = left.next()?;
        let mount_options = left.next()?;

        let mut right = right.split(' ');
        let kind = right.next()?.to_owned();
        let superblock_options = right.nth(1).unwrap_or_default();

        let read_only = [mount_options, superblock_options]
            .iter()
            .any(|options| options.split(',').any(|word| word == "ro"));
        // Spaces in names are escaped in octal.
        Some(Mount { point: point.replace("\\040", " ").into(), kind, read_only })
    }
}

/// Checks that this process may open `needed` files and connections.
#[must_use]
pub fn open_files(needed: u64) -> Diagnosis {
    evaluate_limits(&fs::read_to_string("/proc/self/limits").unwrap_or_default(), needed)
}

fn evaluate_limits(limits: &str, needed: u64) -> Diagnosis {
    let line = limits.lines().find_map(|line| line.strip_prefix("Max open files"));
    let soft = line.and_then(|line| line.split_whitespace().next());

    match soft {
        None => note("the limit is not known", ""),
        Some("unlimited") => ok("no limit"),
        Some(text) => match text.parse::<u64>() {
            Ok(limit) if limit < needed => problem(
                format!("at most {limit} files and connections; {needed} are needed"),
                "raise it: LimitNOFILE=65536 in the systemd unit, or `ulimit -n 65536`",
            ),
            _ => ok(format!("at most {text} files and connections")),
        },
    }
}

/// Checks that this process has no more rights than a node needs.
#[must_use]
pub fn user() -> Diagnosis {
    match Uid::effective().is_root() {
        true => note(
            "runs as root, which it does not need",
            "give it a user of its own (deploy/quire.service does)",
        ),
        false => ok("not root"),
    }
}

/// The name of the check by [`print_system`].
pub const PRINT_SYSTEM: &str = "cups";

/// Checks only that CUPS accepts a connection. Sends no request.
#[must_use]
pub fn print_system(socket: &Path) -> Diagnosis {
    match UnixStream::connect(socket) {
        Ok(_) => ok(format!("{} answers", socket.display())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            ok("none on this machine: directly attached printers are known only by their device IDs")
        }
        Err(error) => problem(
            format!("{}: {error}", socket.display()),
            "let the node's user reach CUPS, or set [discovery] local = false",
        ),
    }
}

/// The diagnosis if no browser is installed.
#[must_use]
pub fn missing_browser() -> Diagnosis {
    let fix = "if profiles read pages that need JavaScript: `apt install chromium util-linux`, or on Ubuntu Google \
               Chrome's .deb, because Ubuntu's Chromium is a snap, which a service cannot start";
    note("Chromium or setpriv is not installed", fix)
}

/// What to do about a browser that does not start.
#[must_use]
pub fn browser_fix() -> &'static str {
    sandbox_fix(&|file| fs::read_to_string(file).map(|text| text.trim().to_owned()).unwrap_or_default())
}

/// `read` returns the text of a file in `/proc`.
fn sandbox_fix(read: &dyn Fn(&str) -> String) -> &'static str {
    let has_seccomp_filter =
        read("/proc/self/status").lines().any(|line| line.split_whitespace().eq(["Seccomp:", "2"]));

    if read("/proc/sys/kernel/unprivileged_userns_clone") == "0" {
        "`sysctl -w kernel.unprivileged_userns_clone=1`: its sandbox needs user namespaces"
    } else if read("/proc/sys/kernel/apparmor_restrict_unprivileged_userns") == "1" {
        "give Chromium an AppArmor profile with `userns`: its sandbox needs user namespaces"
    } else if has_seccomp_filter {
        "its sandbox needs user namespaces: RestrictNamespaces=no in an override of the unit (`systemctl edit quire`)"
    } else {
        "check that Chromium starts on this machine, or set [http] chromium = false"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doctor_flags_network_tmpfs_read_only_and_fuse_mounts_as_problems() {
        let mounts = "21 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n\
                      30 21 0:26 / /var/lib rw shared:2 - nfs4 host:/x rw\n\
                      31 21 0:27 / /run rw - tmpfs tmpfs rw\n32 21 0:28 / /ro rw - xfs /dev/sdb ro\n\
                      33 21 0:29 / /with\\040blank rw - fuse.sshfs x rw\nbroken\n";
        let diagnose = |dir: &str| evaluate_mounts(mounts, Path::new(dir));

        assert_eq!((diagnose("/srv/quire"), diagnose("/var/library")), (ok("ext4 on /"), ok("ext4 on /")));
        for bad in ["/var/lib/quire", "/run/quire", "/ro/quire", "/with blank/quire"] {
            assert!(matches!(diagnose(bad), Diagnosis::Problem(..)), "{bad}");
        }
        assert!(matches!(evaluate_mounts("", Path::new("/x")), Diagnosis::Note(..)));
    }

    #[test]
    fn doctor_flags_a_low_open_file_limit_as_a_problem() {
        let with = |soft: &str| {
            evaluate_limits(
                &format!("Limit  Soft Hard Units\nMax open files   {soft}    524288   files\n"),
                1_024,
            )
        };

        assert!(matches!(with("256"), Diagnosis::Problem(..)));
        assert!(matches!((with("1024"), with("unlimited")), (Diagnosis::Ok(_), Diagnosis::Ok(_))));
        assert!(matches!(evaluate_limits("", 1_024), Diagnosis::Note(..)));
    }

    #[test]
    fn doctor_suggests_the_browser_sandbox_fix_that_fits_the_kernel_restriction() {
        let fix = |file: &str, text: &str| {
            sandbox_fix(&|asked| if asked == file { text.to_owned() } else { String::new() })
        };

        assert!(fix("/proc/sys/kernel/unprivileged_userns_clone", "0").contains("sysctl"));
        assert!(fix("/proc/sys/kernel/apparmor_restrict_unprivileged_userns", "1").contains("AppArmor"));
        assert!(fix("/proc/self/status", "Name:\tquire\nSeccomp:\t2\n").contains("RestrictNamespaces=no"));
        assert!(fix("", "").contains("chromium = false"));
    }

    #[test]
    fn doctor_flags_a_cups_socket_without_a_listener_as_a_problem() {
        let dir = tempfile::TempDir::new().unwrap();
        let socket = dir.path().join("cups.sock");
        assert!(matches!(print_system(&socket), Diagnosis::Ok(_)));

        drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
        assert!(matches!(print_system(&socket), Diagnosis::Problem(..)));
    }
}
