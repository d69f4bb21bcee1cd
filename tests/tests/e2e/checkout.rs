//! Tests of what a checkout needs in order to build on other machines: its line ends, and the number of compilers.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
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

/// What a command of `deploy/` prints on eight cores with 16 GB available, these further files, and these variables.
/// Files in `bin/` are programs.
fn run_on_fake_system(command: &[&str], files: &[(&str, &str)], variables: &[&str]) -> Result<String> {
    let root = tempfile::tempdir()?;
    for (name, text) in [("proc/meminfo", "MemAvailable:   16777216 kB")].iter().chain(files) {
        let file = root.path().join(name);
        fs::create_dir_all(file.parent().context("a file without a folder")?)?;
        fs::write(&file, format!("{text}\n"))?;
        fs::set_permissions(file, fs::Permissions::from_mode(0o755))?;
    }

    let root = root.path().display().to_string();
    let system = format!("QUIRE_SYSTEM_ROOT={root}");
    let home = format!("HOME={root}/home");
    let script = format!("{WORKSPACE}/deploy/{}", command[0]);
    let path = format!("PATH={root}/bin:/usr/bin:/bin");
    // `nproc` prints OMP_NUM_THREADS.
    let environment = ["-i", "-C", &root, &path, "OMP_NUM_THREADS=8", &system, &home];
    let line = [&environment, variables, &[&script], &command[1..]].concat();
    Ok(run(Path::new("env"), &line, COMMAND_TIMEOUT)?.ok()?.trim().to_owned())
}

fn jobs(files: &[(&str, &str)], variables: &[&str]) -> Result<u32> {
    Ok(run_on_fake_system(&["jobs.sh"], files, variables)?.parse()?)
}

/// The jobs and the wrapper with which a command starts Cargo, if so much memory is available.
fn compilers(command: &[&str], megabytes: u32, variables: &[&str]) -> Result<String> {
    let memory = format!("MemAvailable: {} kB", megabytes * 1024);
    let cargo = "#!/bin/sh\necho $CARGO_BUILD_JOBS ${RUSTC_WRAPPER##*/}";
    let files = [("proc/meminfo", memory.as_str()), ("bin/cargo", cargo), ("bin/rustc", "#!/bin/sh")];
    run_on_fake_system(command, &files, &[&["ROCKSDB_LIB_DIR=/unused"], variables].concat())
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

#[test]
fn build_with_memory_for_one_large_crate_compiles_small_ones_beside_it() -> Result<()> {
    let build = |megabytes, variables: &[&str]| compilers(&["cargo.sh"], megabytes, variables);

    assert_eq!(build(3000, &[])?, "1");
    assert_eq!(build(3500, &[])?, "2 rustc-wrapper.sh", "what a VM with 4 GB has available");
    assert_eq!(build(4096, &[])?, "2 rustc-wrapper.sh");
    assert_eq!(build(4800, &[])?, "2");
    assert_eq!(build(4096, &["OMP_NUM_THREADS=1"])?, "1");
    assert_eq!(build(4096, &["CARGO_BUILD_JOBS=1"])?, "1");
    assert_eq!(build(4096, &["RUSTC_WRAPPER=sccache"])?, "1 sccache");
    Ok(())
}

#[test]
fn release_build_reserves_more_memory_for_a_large_crate() -> Result<()> {
    let release = |megabytes| compilers(&["cargo.sh", "build", "--release"], megabytes, &[]);

    assert_eq!(release(6144)?, "1");
    assert_eq!(release(8192)?, "3 rustc-wrapper.sh");
    assert_eq!(release(16384)?, "2");
    Ok(())
}
