//! Tests of what a checkout needs in order to build on other machines: its line ends, and the number of compilers.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use quire_test_support::{Need, can_run};
use quire_tests::cluster::COMMAND_TIMEOUT;
use quire_tests::process::run;

const WORKSPACE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

#[test]
fn checkout_with_autocrlf_keeps_scripts_migrations_and_fixtures_unchanged() -> Result<()> {
    if !can_run(Need::Tool, &["git", "-C", WORKSPACE, "rev-parse", "HEAD:deploy"]) {
        return Ok(());
    }

    for path in ["deploy/compose/start.sh", "admin/migrations/next.sql", "tests/fixtures/v13/passphrase"] {
        let path = format!("--path={path}");
        let args =
            ["-C", WORKSPACE, "-c", "core.autocrlf=true", "cat-file", "--filters", &path, "HEAD:Makefile"];
        let text = run(Path::new("git"), &args, COMMAND_TIMEOUT)?.ok()?;
        assert!(text.contains('\n') && !text.contains('\r'), "{path}");
    }
    Ok(())
}

/// What `deploy/jobs.sh` prints on eight cores with 16 GB available, these further files, and these variables.
fn jobs(files: &[(&str, &str)], variables: &[&str]) -> Result<u32> {
    let root = tempfile::tempdir()?;
    for (name, text) in [("proc/meminfo", "MemAvailable:   16777216 kB")].iter().chain(files) {
        let file = root.path().join(name);
        fs::create_dir_all(file.parent().context("a file without a folder")?)?;
        fs::write(file, format!("{text}\n"))?;
    }

    let root = root.path().display().to_string();
    let system = format!("QUIRE_SYSTEM_ROOT={root}");
    let home = format!("HOME={root}/home");
    let script = format!("{WORKSPACE}/deploy/jobs.sh");
    // `nproc` prints OMP_NUM_THREADS.
    let environment = ["-i", "-C", &root, "PATH=/usr/bin:/bin", "OMP_NUM_THREADS=8", &system, &home];
    let line = [&environment, variables, &[&script]].concat();
    Ok(run(Path::new("env"), &line, COMMAND_TIMEOUT)?.ok()?.trim().parse()?)
}

#[test]
fn build_jobs_follow_the_lowest_memory_limit() -> Result<()> {
    let container = |limit| jobs(&[("proc/self/cgroup", "0::/"), ("sys/fs/cgroup/memory.max", limit)], &[]);
    assert_eq!(container("max")?, 6);
    assert_eq!(container("8589934592")?, 3);
    assert_eq!(container("4294967296")?, 1);
    assert_eq!(container("1073741824")?, 1);

    let ancestor = [
        ("proc/self/cgroup", "0::/user/session"),
        ("sys/fs/cgroup/user/session/memory.max", "max"),
        ("sys/fs/cgroup/user/memory.max", "6442450944"),
    ];
    assert_eq!(jobs(&ancestor, &[])?, 2);

    let version_1 = [
        ("proc/self/cgroup", "5:cpu,cpuacct:/docker/a\n4:memory:/docker/a"),
        ("sys/fs/cgroup/memory/memory.limit_in_bytes", "4294967296"),
    ];
    assert_eq!(jobs(&version_1, &[])?, 1);

    assert_eq!(jobs(&[("proc/meminfo", "MemAvailable: 67108864 kB")], &[])?, 8, "one for each core");
    Ok(())
}

#[test]
fn build_jobs_that_the_user_sets_are_kept() -> Result<()> {
    let config = [("home/.cargo/config.toml", "[build]\njobs = 12 # mine")];
    assert_eq!(jobs(&config, &[])?, 12);
    assert_eq!(jobs(&config, &["CARGO_BUILD_JOBS=20"])?, 20);
    assert_eq!(jobs(&[], &["CARGO_BUILD_JOBS=-1"])?, 7);
    Ok(())
}
