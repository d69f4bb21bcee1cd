//! The commands of the real program, and the manifests of the real signing script.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use quire_release::{Version, read_directory, this_platform};
use quire_updater::UpdaterClient;

/// Runs a shell line in `directory`, and checks its exit code and a text in its output.
fn expect(directory: &Path, line: &str, code: i32, text: &str) -> Result<()> {
    let output = Command::new("sh")
        .args([
            "-c",
            &format!(r#"updater() {{ "$UPDATER" "$@"; }}; sign() {{ "$SIGN" "$@"; }}; {line} 2>&1"#),
        ])
        .env("UPDATER", env!("CARGO_BIN_EXE_quire-updater"))
        .env("SIGN", concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/dist/manifest.sh"))
        .env("RELEASE_KEY", "key.pem")
        .env("QUIRE_UPDATER_DIR", "updater")
        .current_dir(directory)
        .output()?;

    let printed = String::from_utf8_lossy(&output.stdout);
    ensure!(output.status.code() == Some(code) && printed.contains(text), "{line}: {output:?}");
    Ok(())
}

#[test]
fn node_accepts_a_signed_release_only_while_its_admin_trusts_the_key() -> Result<()> {
    let root = tempfile::tempdir()?;
    let dir = root.path();
    let out = dir.join("out");
    let sign = format!("sign 9.0.0 {} out program quire.deb", this_platform());
    expect(dir, &format!("echo a | tee program quire.deb key.pem; {sign}"), 1, "openssl genpkey")?;
    expect(dir, &format!("openssl genpkey -algorithm ed25519 -out key.pem; {sign}"), 0, "")?;
    let release = read_directory(&out)?.remove(0);

    let client = UpdaterClient::at(dir, &dir.join("updater"));
    expect(dir, "updater enable --no-start", 1, "add --key")?;
    expect(dir, "updater enable --no-start --key 12ab", 2, "64 hexadecimal digits")?;
    expect(dir, "updater enable --no-start --trial 15", 2, "such as 15m")?;
    ensure!(client.policy().is_none());

    expect(
        dir,
        "updater enable --no-start --data-dir . --key $(cat out/publisher.pub)",
        0,
        "Updates are on",
    )?;
    expect(dir, "updater enable --no-start --trial 2m", 0, "within 120 s")?;
    let keys = client.policy().context("not opted in")?.keys;
    release.signed.accept(&keys, &Version::new(8, 0, 0), jiff::Timestamp::now())?;
    ensure!(UpdaterClient::at(&out, &dir.join("updater")).policy().is_none(), "another node is opted in");

    expect(dir, "updater disable", 0, "Updates are off")?;
    ensure!(client.policy().is_none());
    expect(dir, "chmod 777 updater; updater disable", 1, "another user")?;

    fs::write(out.join("quire.deb"), "b\n")?;
    ensure!(read_directory(&out).is_err_and(|error| error.to_string().contains("quire.deb does not have")));
    Ok(())
}
