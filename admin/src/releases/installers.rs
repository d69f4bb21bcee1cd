//! The packages that an install link offers, and the one command that installs each.
//!
//! Invariant: a command holds no name that a user typed, and passes the connection string to no program as an argument.

use quire_proto::enrollment::EnrollmentString;
use quire_proto::id::Millis;
use quire_release::{PublisherKey, ReleaseFile, Version};

use crate::database::AdminStoreError;
use crate::model::{ActionError, SiteKey};
use crate::releases::catalog::{StoredRelease, stored_releases};
use crate::store::AdminStore;

/// A package for a first installation.
pub struct OfferedInstaller {
    pub is_windows: bool,
    pub version: Version,
    pub publisher: PublisherKey,
    pub spare: Option<PublisherKey>,
    pub file: ReleaseFile,
    pub url: String,
    pub command: String,
}

impl OfferedInstaller {
    pub fn system(&self) -> &'static str {
        if self.is_windows { "windows" } else { "debian" }
    }
}

/// The releases that may be installed, best first. A release whose roll-out is unfinished comes last, and one whose
/// roll-out was stopped by a site is left out.
pub async fn installable(store: &AdminStore, now: Millis) -> Result<Vec<StoredRelease>, AdminStoreError> {
    let unfinished = sqlx::query_as(
        "SELECT version, stopped_by FROM rollouts
         WHERE state <> 'done' AND number IN (SELECT max(number) FROM rollouts GROUP BY version)",
    );
    let unfinished: Vec<(String, SiteKey)> = unfinished.fetch_all(&store.read).await?;
    // `None` if the release has no unfinished roll-out.
    let is_stopped = |release: &StoredRelease| {
        let version = release.manifest.version.to_string();
        unfinished
            .iter()
            .find(|(other, _)| *other == version)
            .map(|(_, stopped_by)| *stopped_by != SiteKey::NONE)
    };

    let mut releases = stored_releases(store, None, now).await?;
    releases.retain(|release| {
        release.is_ready() && release.manifest.installer.is_some() && is_stopped(release) != Some(true)
    });
    releases.sort_by_key(is_stopped);
    Ok(releases)
}

/// The best package for each operating system. `downloads` is the URL under which the files are served.
pub async fn offered_installers(
    store: &AdminStore,
    downloads: &str,
    connect: &EnrollmentString,
    now: Millis,
) -> Result<Vec<OfferedInstaller>, ActionError> {
    // The URL can come from a request's Host header.
    if !downloads.bytes().all(|byte| byte.is_ascii_alphanumeric() || b":/.-_[]".contains(&byte)) {
        return Err(ActionError::invalid(
            "the Web Admin's address is not a plain URL: the server's admin must set the console's URL",
        ));
    }

    let releases = installable(store, now).await?;
    let offer = |(platform, is_windows): (&str, bool)| {
        let manifest = &releases.iter().find(|release| release.manifest.platform == platform)?.manifest;
        let file = manifest.installer.clone()?;
        let publisher = manifest.publisher;
        let url = format!("{downloads}/{}", file.name);

        let build_command = if is_windows { powershell_command } else { shell_command };
        let spare = manifest.spare.map(|key| format!(" --key {key}")).unwrap_or_default();
        let command = build_command(&url, &file.sha256, &format!("--key {publisher}{spare}"), connect);

        Some(OfferedInstaller {
            is_windows,
            version: manifest.version.clone(),
            publisher,
            spare: manifest.spare,
            file,
            url,
            command,
        })
    };
    Ok([("x86_64-linux", false), ("x86_64-windows", true)].into_iter().filter_map(offer).collect())
}

/// The install command for Debian, to be run by root or a user with sudo. It can be repeated after any failed step.
fn shell_command(url: &str, sha256: &str, key_options: &str, connect: &EnrollmentString) -> String {
    let steps: [&str; 8] = [
        r#"s=$([ "$(id -u)" = 0 ] || echo sudo)"#,
        r#"d=$(mktemp -d) && trap 'rm -rf "$d"' EXIT && chmod 755 "$d" && cd "$d""#,
        &format!(
            r#"u='{url}' && if command -v curl >/dev/null; then curl -fsSo quire.deb "$u"; else wget -O quire.deb "$u"; fi"#
        ),
        &format!("echo '{sha256} *quire.deb' | sha256sum -c"),
        "$s apt-get install -y ./quire.deb",
        &format!("$s quire-updater enable {key_options}"),
        r#"{ $s test -e /var/lib/quire/node.json || $s quire init "$(uname -n)"; }"#,
        &format!("echo {connect} | $s quire enroll --connect @-"),
    ];
    format!("({})", steps.join(" && "))
}

/// The install command for Windows PowerShell 5.1 and later, with the same steps. The MSI gets no properties, because
/// it ignores them when it is already installed. Some PowerShell hosts treat a program's output on stderr as an error,
/// so only exit codes count.
fn powershell_command(url: &str, sha256: &str, key_options: &str, connect: &EnrollmentString) -> String {
    let prepare = "$ErrorActionPreference = 'Stop'; $ProgressPreference = 'SilentlyContinue'; \
        [Net.ServicePointManager]::SecurityProtocol = 'Tls12'; \
        $d = (New-Item -ItemType Directory (Join-Path $env:TEMP ([guid]::NewGuid()))).FullName; \
        $m = Join-Path $d quire.msi; $c = Join-Path $d connect.txt; \
        function Invoke-Quire { $ErrorActionPreference = 'Continue'; $n, $a = $args; \
        & (Join-Path $env:ProgramW6432 Quire/$n.exe) @a; \
        if ($LASTEXITCODE) { throw 'Quire is installed, but not connected. See the error above.' } }";

    let steps: [&str; 10] = [
        &format!("Invoke-WebRequest -UseBasicParsing '{url}' -OutFile $m"),
        &format!(
            "if ((Get-FileHash $m).Hash -ne '{sha256}') {{ throw 'The download has a wrong checksum.' }}"
        ),
        &format!("Set-Content $c '{connect}'"),
        r#"$p = Start-Process msiexec -Wait -PassThru -ArgumentList "/i `"$m`" /qn /norestart""#,
        r#"if ($p.ExitCode -notin 0,3010) { throw "Installation failed ($($p.ExitCode)). Run PowerShell as administrator, and see $env:ProgramData\Quire\logs" }"#,
        "Start-Service Quire",
        &format!("Invoke-Quire quire-updater enable {key_options}"),
        "if (!(Test-Path (Join-Path $env:ProgramData Quire/data/node.json))) { Invoke-Quire quire init $env:COMPUTERNAME }",
        r#"Invoke-Quire quire enroll --connect "@$c""#,
        "'Quire is installed and connected.'",
    ];
    format!("& {{ {prepare}; try {{ {} }} finally {{ Remove-Item -Recurse $d }} }}", steps.join("; "))
}
