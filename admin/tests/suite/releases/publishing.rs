//! `release keygen`, `sign` and `add`, as the real program on packages.

use std::path::Path;

use quire_release::{PublisherKey, read_directory};

/// Runs a shell line, in which `admin` is the program. Checks its exit code, and returns its stdout and stderr.
async fn shell(dir: &Path, line: &str, code: i32) -> (String, String) {
    let mut shell = tokio::process::Command::new("/bin/sh");
    shell
        .args(["-ec", &format!(r#"admin() {{ "$ADMIN" "$@"; }}; {line}"#)])
        .current_dir(dir)
        .env_clear()
        .envs(crate::site::test_clock());
    shell.env("ADMIN", env!("CARGO_BIN_EXE_quire-admin")).env("PATH", "/usr/bin:/bin");

    let output = shell.output().await.unwrap();
    assert_eq!(output.status.code(), Some(code), "{line}: {output:?}");
    (String::from_utf8(output.stdout).unwrap(), String::from_utf8(output.stderr).unwrap())
}

async fn keygen(dir: &Path, arguments: &str) -> PublisherKey {
    shell(dir, &format!("admin release keygen {arguments}"), 0).await.0.parse().unwrap()
}

/// Signs and adds a tarball of this version. Returns whether `release add` warns.
async fn warns(dir: &Path, version: &str, key: &str) -> bool {
    let line = format!(
        "v={version}; t=quire-$v-x86_64-linux; mkdir -p $v $t/bin; echo $v >$t/bin/quire; tar -czf $v/$t.tar.gz $t
         admin release sign $v --key {key}; admin --data-dir data release add $v"
    );
    shell(dir, &line, 0).await.1.contains("warning")
}

#[tokio::test]
async fn release_packages_can_be_signed_without_a_data_directory() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    let key = keygen(dir, "key").await;
    assert_eq!(shell(dir, "stat -c %a key key.spare", 0).await.0, "600\n600\n");

    let package = r"umask 022; mkdir -p deb/DEBIAN deb/usr/bin; echo linux >deb/usr/bin/quire
        printf 'Package: quire\nVersion: 1.0.0~rc1\nArchitecture: amd64\nMaintainer: a\nDescription: a\n' >deb/DEBIAN/control
        dpkg-deb --root-owner-group --build deb out; touch out/quire-admin_1.0.0~rc1_amd64.deb";
    let sign = "admin release sign out --key key";
    for (line, why) in [
        ("admin release keygen key".to_owned(), "never overwritten"),
        (format!("mkdir out; {sign}"), "no package"),
        ("echo a >other; admin release sign out --key other".to_owned(), "not an Ed25519 private key"),
        (format!("{package}; echo a >out/quire-0.9.0-x64.msi; {sign}"), "its own directory"),
        (format!("mv out/*.msi out/quire-1.0.0-rc1-x64.msi; {sign}"), "quire.exe"),
    ] {
        let stderr = shell(dir, &line, 1).await.1;
        assert!(stderr.contains(why), "{line}: {stderr}");
    }

    shell(dir, &format!("echo windows >out/quire.exe; {sign}"), 0).await;
    let releases = read_directory(&dir.join("out")).unwrap();
    assert_eq!(releases.len(), 2);
    for (release, (system, installer)) in
        releases.iter().zip([("linux", "quire_1.0.0~rc1_amd64.deb"), ("windows", "quire-1.0.0-rc1-x64.msi")])
    {
        let manifest = release.signed.verify(&[key], jiff::Timestamp::now()).unwrap();
        assert_eq!(manifest.platform, format!("x86_64-{system}"));
        assert_eq!(manifest.version.to_string(), "1.0.0-rc1");
        assert_eq!(manifest.installer.unwrap().name, installer);
        manifest.program.verify(format!("{system}\n").as_bytes()).unwrap();
    }
}

#[tokio::test]
async fn release_add_warns_of_a_signing_key_that_no_earlier_release_or_statement_names() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path();
    let first = keygen(dir, "first").await;
    keygen(dir, "second --replaces first").await;
    let third = keygen(dir, "third --replaces second.spare").await;
    keygen(dir, "stranger").await;

    for (version, key, is_unknown) in [
        ("1.0.0", "first", true),
        ("1.1.0", "first", false),
        ("1.2.0", "first.spare", false),
        ("1.3.0", "third", false),
        ("1.4.0", "second", true),
        ("1.5.0", "stranger", true),
    ] {
        assert_eq!(warns(dir, version, key).await, is_unknown, "{key}");
    }

    let manifest = read_directory(&dir.join("1.3.0")).unwrap().remove(0).manifest;
    assert_eq!(manifest.keys_after(&[first]), [third, manifest.spare.unwrap()]);
}
