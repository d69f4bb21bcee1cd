//! Tests of the packaging, with the programs of this build, and of the commands that set up an installed node.
//!
//! `containers` makes and installs the packages, as part of `make dist-test`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};
use quire_test_support::{Need, can_run, skip};
use quire_tests::cluster::{COMMAND_TIMEOUT, Ports, Programs, TestCluster, unique_loopback};
use quire_tests::process::{CommandOutput, run};
use tempfile::TempDir;

const PACKAGING_TIMEOUT: Duration = Duration::from_secs(600);

/// Packages this build's programs as `make dist` does, and checks the result, with lintian too. `None` after a skip.
pub(crate) fn build_and_check() -> Result<Option<TempDir>> {
    let tools = ["-c", "cargo deb --version && command -v lintian && command -v rpmbuild"];
    if run(Path::new("/bin/sh"), &tools, COMMAND_TIMEOUT)?.code != 0 {
        skip(Need::Tool, "cargo-deb, lintian or rpm is not installed");
        return Ok(None);
    }

    let scripts = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/dist");
    let programs = Programs::find()?.path("");
    let out = tempfile::tempdir()?;
    run(&scripts.join("dist.sh"), &[Path::new("--fast"), &programs, out.path()], PACKAGING_TIMEOUT)?.ok()?;
    let checked = run(&scripts.join("check.sh"), &[out.path()], PACKAGING_TIMEOUT)?;
    ensure!(checked.code == 0, "{}{}", checked.stdout, checked.stderr);
    Ok(Some(out))
}

fn ensure_fails(output: CommandOutput, code: i32, text: &str) -> Result<()> {
    ensure!(output.code == code && output.stderr.contains(text), "no `{text}`: {output:?}");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn unconfigured_node_is_set_up_by_init_or_by_the_printed_join_command() -> Result<()> {
    let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
    cluster.start_setup("n1")?;
    cluster.start_setup("n2")?;

    let created = cluster.quire("n1", &["init", "Acme Berlin"])?.ok()?;
    ensure!(created == "n1 is a member of the cluster Acme Berlin\n", "{created}");
    ensure_fails(cluster.quire("n1", &["init", "again"])?, 1, "member of a cluster already")?;

    let bare = cluster.quire("n1", &["token", "create"])?;
    ensure!(bare.stdout.starts_with("quire1.") && bare.stdout.lines().count() == 1, "{bare:?}");
    ensure!(bare.stderr.contains("quire join") && !bare.stderr.contains(bare.stdout.trim()), "{bare:?}");

    let unexpanded = ["restore", "backup", "--data-dir", r"%ProgramData%\Quire\data"];
    ensure_fails(
        run(&cluster.programs().path("quire"), &unexpanded, COMMAND_TIMEOUT)?,
        2,
        r"$env:ProgramData\Quire\data",
    )?;

    // Run the line as it is printed, with `sudo quire` replaced by this build's program on the second node's
    // directory.
    let line = cluster.quire("n1", &["token", "create", "--line"])?.ok()?;
    let program = cluster.programs().path("quire");
    let data = cluster.node("n2")?.data.clone();
    let quire = format!("'{}' --data-dir '{}'", program.display(), data.display());
    let shell =
        |line: &str| run(Path::new("/bin/sh"), &["-c", &line.replace("sudo quire", &quire)], COMMAND_TIMEOUT);

    ensure_fails(shell(&line.replace("echo", ":"))?, 2, "the token is missing")?;
    ensure_fails(shell(&line.replace("quire1.", "quire1.A"))?, 1, "cut off or mistyped")?;
    ensure_fails(shell(&format!("{} --name n1", line.trim()))?, 1, "--name")?;
    shell(&line)?.ok()?;
    ensure!(cluster.list(&["members"])?.len() == 2);
    ensure!(!data.join("setup-link").exists() && !data.join("setup.sock").exists());
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn command_run_as_root_accesses_a_data_directory_with_its_owners_rights() -> Result<()> {
    use std::fs;
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};

    const SERVICE: u32 = 931;

    if !can_run(Need::Root, &["setpriv", &format!("--reuid={SERVICE}"), "true"]) {
        return Ok(());
    }

    let programs = Programs::find()?;
    let top = tempfile::tempdir()?;
    let path = |name: &str| top.path().join(name);
    fs::set_permissions(top.path(), fs::Permissions::from_mode(0o755))?;
    for (name, owner) in [("node", SERVICE), ("admin", SERVICE), ("restored", SERVICE), ("private", 0)] {
        fs::create_dir(path(name))?;
        fs::set_permissions(path(name), fs::Permissions::from_mode(0o700))?;
        chown(path(name), Some(owner), None)?;
    }
    fs::write(path("private/secret"), "only for root")?;
    let start = |program: &str, line: &str| {
        let line = line.replace('~', &top.path().display().to_string());
        run(&programs.path(program), &line.split(' ').collect::<Vec<_>>(), COMMAND_TIMEOUT)
    };

    let lock = fs::File::create(path("node/lock"))?;
    lock.lock()?;
    symlink(path("private/secret"), path("node/setup-link"))?;
    let shown = start("quire", "--data-dir ~/node login-link")?;
    ensure!(shown.code == 1 && !shown.stdout.contains("only for root"), "{shown:?}");
    start("quire", "--data-dir ~/node bundle ~/private/bundle")?.ok()?;

    // Files named on the command line are opened as root, while those in the data directory belong to the service.
    let admin = |line: &str| start("quire-admin", &format!("--data-dir ~/admin {line}"));
    admin("site add Berlin")?.ok()?;
    admin("backup ~/private/backup --passphrase @~/private/secret")?.ok()?;
    start("quire-admin", "--data-dir ~/restored restore ~/private/backup --passphrase @~/private/secret")?
        .ok()?;
    for entry in fs::read_dir(path("admin"))?.chain(fs::read_dir(path("restored"))?) {
        let entry = entry?;
        ensure!(entry.metadata()?.uid() == SERVICE, "{entry:?}");
    }

    symlink(path("private"), path("admin/backups"))?;
    ensure_fails(admin("backup ~/admin/backups/planted")?, 1, "Permission denied")?;

    symlink(path("private/secret"), path("admin/server-settings.env"))?;
    ensure_fails(admin("backup ~/private/second")?, 1, "Permission denied")?;

    symlink(path("private/planted"), path("admin/link"))?;
    fs::rename(path("admin/link"), path("admin/setup.lock"))?;
    ensure_fails(admin("site add Paris")?, 1, "Permission denied")?;
    ensure!(!path("private/planted").exists());
    Ok(())
}

#[test]
fn service_allows_ping_to_its_group_and_never_narrows_the_range() -> Result<()> {
    const SETTING: &str = "/proc/sys/net/ipv4/ping_group_range";
    if !can_run(Need::Root, &["unshare", "--net", "sh", "-c", &format!("echo 0 65535 >{SETTING}")]) {
        return Ok(());
    }

    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/allow-ping.sh");
    for (before, after) in [
        ("1 0", "65534 65534"),
        ("0 65535", "0 65535"),
        ("10 20", "10 65534"),
        ("65535 65535", "65534 65535"),
    ] {
        let line = format!("echo {before} >{SETTING} && \"$0\" nobody >&2 && xargs <{SETTING}");
        let range = run("unshare".as_ref(), &["--net", "sh", "-c", &line, script], COMMAND_TIMEOUT)?.ok()?;
        ensure!(range.trim() == after, "{before} became {range}");
    }
    Ok(())
}
