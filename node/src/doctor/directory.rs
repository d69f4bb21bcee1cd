//! Checks of the data directory: ownership, permissions, disk space and file system.

use std::fs;
use std::io;
use std::path::Path;

use quire_cluster::{ProblemFile, SECRET_FILES, SET_ASIDE, resume_threshold};
use quire_platform::{advice, checks, files};
use quire_proto::message;

use super::DoctorFinding;

/// RocksDB creates and deletes files all the time, so it needs free inodes.
const MIN_FREE_INODES: u64 = 1_000;

/// Runs all checks that do not need to open the database.
pub(super) fn check(dir: &Path) -> Vec<DoctorFinding> {
    if let Err(error) = fs::metadata(dir) {
        return vec![unreadable("data-directory", dir, &error)];
    }

    let mut found = vec![check_access(dir)];
    found.extend(check_secret_files(dir));
    found.push(check_space(dir));
    found.extend(check_background_work(dir));
    found.push(DoctorFinding::from_diagnosis(
        "file-system",
        checks::file_system(dir),
        message::file_system_unsuitable,
    ));
    found
}

/// What the daily backup, the template's options and a repair have left in the directory.
fn check_background_work(dir: &Path) -> Vec<DoctorFinding> {
    let mut found = Vec::new();
    if let Some(error) = ProblemFile::Backup.read(dir) {
        let fix = "check the free space and the permissions of --backup-dir; the node tries again within an hour, and at its start";
        found.push(DoctorFinding::problem("backup", message::backup_failed(error), fix));
    }
    if let Some(error) = ProblemFile::Template.read(dir) {
        found.push(DoctorFinding::problem(
            "template",
            message::template_failed(error),
            "correct or remove that option, and restart the node",
        ));
    }

    let aside = dir.join(SET_ASIDE);
    if aside.exists() {
        found.push(DoctorFinding::note(
            "set-aside",
            message::data_set_aside(aside.display()),
            "delete that folder",
        ));
    }
    found
}

fn check_access(dir: &Path) -> DoctorFinding {
    const CHECK: &str = "data-directory";
    match checks::data_directory(dir) {
        Ok(diagnosis) => DoctorFinding::from_diagnosis(CHECK, diagnosis, message::data_directory_access),
        Err(error) => unreadable(CHECK, dir, &error),
    }
}

fn unreadable(check: &'static str, path: &Path, error: &io::Error) -> DoctorFinding {
    let what = message::disk_unusable(path.display(), error);
    let fix = match error.kind() {
        io::ErrorKind::NotFound => "name the node's data directory with --data-dir",
        io::ErrorKind::PermissionDenied => advice::DENIED_FIX,
        _ => "check the disk",
    };
    DoctorFinding::problem(check, what, fix)
}

/// Checks that only the node's user can read the secret files.
fn check_secret_files(dir: &Path) -> Vec<DoctorFinding> {
    const CHECK: &str = "secret-files";
    let mut found = Vec::new();
    for name in SECRET_FILES {
        let path = dir.join(name);
        match checks::secret_file(&path) {
            Ok(problem) => found.extend(problem.map(|problem| {
                DoctorFinding::from_diagnosis(CHECK, problem, message::secret_file_access).about(name)
            })),
            Err(error) => found.push(unreadable(CHECK, &path, &error).about(name)),
        }
    }

    if found.is_empty() {
        found.push(DoctorFinding::ok(CHECK, "readable to the node's user alone"));
    }
    found
}

fn check_space(dir: &Path) -> DoctorFinding {
    match files::disk_stats(dir) {
        Ok(disk) => evaluate_space(
            disk.free,
            resume_threshold(disk.size),
            disk.free_inodes,
            dir_bytes(&dir.join("db")),
        ),
        Err(error) => unreadable("space", dir, &error),
    }
}

/// Evaluates `free` bytes: a node stops collecting below half of `enough` and resumes at all of it. `inodes`
/// are the free ones, if the file system counts them. `database` is the database's size in bytes.
fn evaluate_space(free: u64, enough: u64, inodes: Option<u64>, database: u64) -> DoctorFinding {
    const CHECK: &str = "space";
    let mib = |bytes: u64| bytes >> 20;
    let what = message::disk_space(mib(free), mib(database));

    if free < enough / 2 {
        let fix = format!("free at least {} MiB, or move the data directory to a larger disk", mib(enough));
        return DoctorFinding::problem(CHECK, what, fix);
    }
    if let Some(inodes) = inodes.filter(|inodes| *inodes < MIN_FREE_INODES) {
        return DoctorFinding::problem(
            CHECK,
            message::inodes_low(inodes),
            "remove files from this file system",
        );
    }
    if free < enough {
        let fix = format!(
            "free at least {} MiB: with less, a node that stopped collecting on a full disk does not resume",
            mib(enough)
        );
        return DoctorFinding::note(CHECK, what, fix);
    }
    if free < database {
        let fix = "keep as much space free as the database takes: a node that falls far behind receives a second copy of it";
        return DoctorFinding::note(CHECK, what, fix);
    }
    DoctorFinding::ok(CHECK, what)
}

/// The total size of the files in a directory, or 0 if it cannot be read.
fn dir_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).map(|meta| meta.len()).sum()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::doctor::FindingState;

    #[test]
    fn doctor_rates_low_disk_space_a_problem_and_less_than_the_database_size_a_note() {
        let evaluate = |free: u64, inodes, database: u64| {
            evaluate_space(free << 20, 1_000 << 20, inodes, database << 20)
        };
        let state = |free, inodes, database| evaluate(free, inodes, database).state;

        assert_eq!((state(499, None, 1), state(500, None, 1)), (FindingState::Problem, FindingState::Note));
        assert_eq!(state(9_000, Some(3), 1), FindingState::Problem);
        assert_eq!(state(2_000, Some(9_999), 2_100), FindingState::Note);
        assert!(evaluate(600, None, 1).fix.contains("1000 MiB: with less, a node"));
        assert_eq!(state(9_000, None, 700), FindingState::Ok);
        assert!(evaluate(1, None, 0).fix.contains("1000 MiB, or"));
    }

    #[test]
    fn doctor_reports_loose_data_dir_permissions_and_missing_secret_files() {
        let dir = tempfile::TempDir::new().unwrap();
        let set = |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();

        set(dir.path(), 0o755);
        assert!(check_access(dir.path()).fix.contains("chmod 700"));
        set(dir.path(), 0o700);
        assert_eq!(check_access(dir.path()).state, FindingState::Ok);

        assert_eq!(check_secret_files(dir.path()).len(), 3, "all are missing");
        for name in SECRET_FILES {
            fs::write(dir.path().join(name), "x").unwrap();
            set(&dir.path().join(name), 0o600);
        }
        assert_eq!(check_secret_files(dir.path())[0].state, FindingState::Ok);

        set(&dir.path().join(SECRET_FILES[1]), 0o640);
        let found = check_secret_files(dir.path());
        assert_eq!((found.len(), found[0].about.as_str()), (1, SECRET_FILES[1]));

        assert_eq!(check_access(Path::new("/nonexistent")).state, FindingState::Problem);
    }
}
