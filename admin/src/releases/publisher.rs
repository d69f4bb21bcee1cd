//! The publisher's tools: generating keys, and signing the packages of a release. They need no database and run none
//! of the packaged programs.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use jiff::Timestamp;
use quire_release::{PublisherKey, PublisherKeyFile, ReleaseFile, ReleaseManifest, Version, write_manifest};
use quire_web::input_file::read_text;
use zeroize::Zeroizing;

const MAX_KEY_FILE_BYTES: usize = 1 << 16;
const WINDOWS: &str = "x86_64-windows";

pub fn read_key(path: &Path) -> anyhow::Result<PublisherKeyFile> {
    let text = Zeroizing::new(read_text(path, MAX_KEY_FILE_BYTES)?);
    PublisherKeyFile::parse(&text).with_context(|| format!("read {}", path.display()))
}

pub fn spare_path(key: &Path) -> PathBuf {
    let mut path = key.as_os_str().to_owned();
    path.push(".spare");
    path.into()
}

/// Writes a new key and its spare, which only their owner can read. Returns their public keys.
pub fn write_keys(path: &Path, replaced: Option<&PublisherKeyFile>) -> anyhow::Result<[PublisherKey; 2]> {
    let paths = [path.to_owned(), spare_path(path)];
    if let Some(taken) = paths.iter().find(|path| path.symlink_metadata().is_ok()) {
        bail!("{} exists, and a key is never overwritten: choose another name", taken.display());
    }

    let keys = PublisherKeyFile::generate(replaced)?.map(|(key, text)| (key, Zeroizing::new(text)));
    for (path, (_, text)) in paths.iter().zip(&keys) {
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
        file.and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()))
            .with_context(|| format!("write {}", path.display()))?;
    }
    Ok(keys.map(|(key, _)| key))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PackageKind {
    Deb,
    Tarball,
    Msi,
}

/// A package of the node.
struct ReleasePackage {
    name: String,
    kind: PackageKind,
    version: Version,
    platform: String,
}

impl ReleasePackage {
    /// Parses the file names that `make dist` and `make windows` produce.
    fn from_file_name(name: &str) -> Option<Self> {
        let (kind, version, platform) = if let Some(stem) = name.strip_suffix(".deb") {
            let (version, architecture) = stem.strip_prefix("quire_")?.split_once('_')?;
            let machine = match architecture {
                "amd64" => "x86_64",
                "arm64" => "aarch64",
                other => other,
            };
            (PackageKind::Deb, version.replacen('~', "-", 1), format!("{machine}-linux"))
        } else if let Some(stem) = name.strip_suffix("-x64.msi") {
            (PackageKind::Msi, stem.strip_prefix("quire-")?.to_owned(), WINDOWS.to_owned())
        } else {
            let stem = name.strip_suffix("-linux.tar.xz").or_else(|| name.strip_suffix("-linux.tar.gz"))?;
            let (version, machine) = stem.strip_prefix("quire-")?.rsplit_once('-')?;
            (PackageKind::Tarball, version.to_owned(), format!("{machine}-linux"))
        };
        Some(ReleasePackage { name: name.to_owned(), kind, version: version.parse().ok()?, platform })
    }

    /// Unpacks the package into `work`, and returns the path of its program. `None` if this machine lacks the tool.
    fn unpack(&self, directory: &Path, work: &Path) -> anyhow::Result<Option<PathBuf>> {
        let ReleasePackage { name, version, platform, .. } = self;
        let (tool, verb, target_option, program) = match self.kind {
            PackageKind::Deb => ("dpkg-deb", "--extract", None, work.join("usr/bin/quire")),
            PackageKind::Tarball => {
                ("tar", "-xf", Some("-C"), work.join(format!("quire-{version}-{platform}/bin/quire")))
            }
            PackageKind::Msi => {
                let program = directory.join("quire.exe");
                ensure!(
                    program.is_file(),
                    "put the quire.exe of {name} beside it: it is among the release's downloads, and `msiextract` takes it from the MSI"
                );
                return Ok(Some(program));
            }
        };

        let mut command = Command::new(tool);
        command.arg(verb).arg(directory.join(name)).args(target_option).arg(work);
        let output = match command.output() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            output => output.with_context(|| format!("run {tool}"))?,
        };

        let stderr_text = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{tool} cannot unpack {name}: {}", stderr_text.trim());
        ensure!(
            program.symlink_metadata().is_ok_and(|found| found.is_file()),
            "{name} does not hold the program quire: get the package again"
        );
        Ok(Some(program))
    }
}

/// The packages of a directory, sorted by platform, with an installer before a tarball. Fails if there is none, or if
/// their versions differ.
fn find_packages(directory: &Path) -> anyhow::Result<Vec<ReleasePackage>> {
    let mut packages: Vec<ReleasePackage> = Vec::new();
    for entry in fs::read_dir(directory)? {
        packages.extend(entry?.file_name().to_str().and_then(ReleasePackage::from_file_name));
    }
    packages.sort_by_key(|package| (package.platform.clone(), package.kind == PackageKind::Tarball));

    let first = packages.first().context(
        "it has no package named quire_VERSION_ARCH.deb, quire-VERSION-x64.msi or quire-VERSION-ARCH-linux.tar.xz",
    )?;
    if let Some(other) = packages.iter().find(|package| package.version != first.version) {
        bail!(
            "it has packages of {} and of {}: give each release its own directory",
            first.version,
            other.version
        );
    }
    Ok(packages)
}

fn describe(directory: &Path, name: &str) -> anyhow::Result<ReleaseFile> {
    let described = File::open(directory.join(name)).and_then(|file| ReleaseFile::describe(name, file));
    described.with_context(|| format!("read {name}"))
}

/// Copies the program of one platform out of the first of its packages that can be unpacked.
fn extract_program(directory: &Path, packages: &[ReleasePackage], name: &str) -> anyhow::Result<ReleaseFile> {
    let work = tempfile::tempdir_in(directory).context("create a temporary folder in it")?;
    for package in packages {
        if let Some(program) = package.unpack(directory, work.path())? {
            fs::copy(program, directory.join(name)).with_context(|| format!("write {name}"))?;
            return describe(directory, name);
        }
    }
    bail!("this machine cannot unpack the Linux package: install dpkg for the .deb, or tar for the tarball")
}

/// Writes the program and the signed manifest of each platform beside the packages, and `publisher.pub`.
pub fn sign_packages(
    directory: &Path,
    key: &PublisherKeyFile,
    upgrades_from: &Version,
    expires: Timestamp,
) -> anyhow::Result<Vec<ReleaseManifest>> {
    // The tools would mistake a relative path that begins with a hyphen for an option.
    let directory = std::path::absolute(directory)?;
    let packages = find_packages(&directory)?;

    let mut manifests = Vec::new();
    for platform_packages in packages.chunk_by(|one, other| one.platform == other.platform) {
        let ReleasePackage { name, kind, version, platform } = &platform_packages[0];
        let is_installer = *kind != PackageKind::Tarball;
        manifests.push(ReleaseManifest {
            version: version.clone(),
            platform: platform.clone(),
            upgrades_from: upgrades_from.clone(),
            expires,
            publisher: key.pair.public(),
            spare: key.notes.spare,
            replacements: key.notes.replacements.clone(),
            program: extract_program(
                &directory,
                platform_packages,
                &format!("quire-{version}-{platform}.bin"),
            )?,
            installer: is_installer.then(|| describe(&directory, name)).transpose()?,
        });
    }

    for manifest in &manifests {
        write_manifest(&directory, &key.pair.sign(manifest)?)?;
    }
    fs::write(directory.join("publisher.pub"), format!("{}\n", key.pair.public()))?;
    Ok(manifests)
}
