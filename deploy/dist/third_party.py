#!/usr/bin/env python3
"""The third-party code in a program, as a CycloneDX SBOM or as the text of its licences.

`cargo tree` gives the crates that a build of the whole workspace links. The output holds no path of this machine, and no time
but SOURCE_DATE_EPOCH.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tomllib
import uuid
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# What deploy/cargo.sh adds to a release.
FEATURES = "--features=quire-node/jemalloc"
LICENSE_FILE = re.compile(r"(un)?licen[sc]e|copying|copyright|notice", re.IGNORECASE)
PROGRAMS = {"quire-node": "quire", "quire-admin-console": "quire-admin"}


@dataclass(frozen=True)
class BundledLibrary:
    """A C or C++ library whose source is part of a crate. Paths are relative to the crate."""

    name: str
    license: str
    source: str
    license_files: tuple[str, ...]
    version_file: str
    # Its groups are the parts of the version.
    version_pattern: str


BUNDLED = {
    "librocksdb-sys": BundledLibrary(
        "rocksdb",
        "Apache-2.0 AND BSD-3-Clause",
        "https://github.com/facebook/rocksdb",
        ("rocksdb/LICENSE.Apache", "rocksdb/LICENSE.leveldb"),
        "rocksdb/include/rocksdb/version.h",
        r"_MAJOR (\d+)\s+#define ROCKSDB_MINOR (\d+)\s+#define ROCKSDB_PATCH (\d+)",
    ),
    "lz4-sys": BundledLibrary(
        "lz4",
        "BSD-2-Clause",
        "https://github.com/lz4/lz4",
        ("liblz4/lib/LICENSE",),
        "liblz4/lib/lz4.h",
        r"(?s)LZ4_VERSION_MAJOR +(\d+).*?_MINOR +(\d+).*?_RELEASE +(\d+)",
    ),
    "zstd-sys": BundledLibrary(
        "zstd",
        "BSD-3-Clause",
        "https://github.com/facebook/zstd",
        ("zstd/LICENSE",),
        "zstd/lib/zstd.h",
        r"(?s)ZSTD_VERSION_MAJOR +(\d+).*?_MINOR +(\d+).*?_RELEASE +(\d+)",
    ),
    "tikv-jemalloc-sys": BundledLibrary(
        "jemalloc",
        "BSD-2-Clause",
        "https://github.com/jemalloc/jemalloc",
        ("jemalloc/COPYING",),
        "Cargo.toml",
        r'version = "[\d.]+\+([\d.]+)',
    ),
    "libsqlite3-sys": BundledLibrary(
        "sqlite", "blessing", "https://sqlite.org", (), "sqlite3/sqlite3.h", r'#define SQLITE_VERSION +"([\d.]+)"'
    ),
}


@dataclass
class Component:
    """A crate, a bundled library or Rust's standard library."""

    name: str
    version: str
    license: str
    source: str
    kind: str = "cargo"
    sha256: str = ""
    authors: list[str] = field(default_factory=list)
    license_files: list[Path] = field(default_factory=list)
    depends_on: set[str] = field(default_factory=set)
    is_own: bool = False

    @property
    def purl(self) -> str:
        return f"pkg:{self.kind}/{self.name}@{self.version.replace('+', '%2B')}"


def output_of(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout


def read_crates(target: str) -> dict[tuple[str, str], tuple[Component, Path]]:
    """Every crate by name and version, with its directory."""
    metadata = json.loads(output_of("cargo", "metadata", "--locked", "--format-version=1", FEATURES, "--filter-platform", target))
    locked = tomllib.loads((ROOT / "Cargo.lock").read_text())["package"]
    checksums = {(entry["name"], entry["version"]): entry.get("checksum", "") for entry in locked}
    crates = {}
    for package in metadata["packages"]:
        name, version, directory = package["name"], package["version"], Path(package["manifest_path"]).parent
        is_own = package["source"] is None
        component = Component(
            name,
            version,
            # Old manifests write `MIT/Apache-2.0`.
            re.sub(r" */ *", " OR ", package["license"] or ""),
            "" if is_own else f"https://crates.io/api/v1/crates/{name}/{version}/download",
            sha256=checksums[name, version],
            authors=package["authors"],
            license_files=sorted(path for path in directory.iterdir() if path.is_file() and LICENSE_FILE.match(path.name)),
            is_own=is_own,
        )
        crates[name, version] = component, directory
    return crates


def read_bundled(library: BundledLibrary, directory: Path) -> Component:
    version = re.search(library.version_pattern, (directory / library.version_file).read_text())
    if not version:
        sys.exit(f"third_party.py: no version of {library.name} in {directory / library.version_file}: update BUNDLED")
    files = [directory / name for name in library.license_files]
    return Component(library.name, ".".join(version.groups()), library.license, library.source, "generic", license_files=files)


def mingw_runtime() -> list[Component]:
    """What MinGW links statically into a program for Windows, with the notices of Debian's packages."""
    compiler = "x86_64-w64-mingw32-gcc-posix"
    macros = output_of(compiler, "-E", "-dM", "-include", "_mingw.h", "-x", "c", os.devnull)
    numbers = dict(re.findall(r"^#define (\w+) (\d+)$", macros, re.MULTILINE))
    mingw = Component(
        "mingw-w64 runtime and winpthreads",
        ".".join(numbers[f"__MINGW64_VERSION_{part}"] for part in ("MAJOR", "MINOR", "BUGFIX")),
        "ZPL-2.1 AND MIT AND BSD-3-Clause",
        "https://www.mingw-w64.org",
        "generic",
        license_files=[Path("/usr/share/doc/mingw-w64-common/copyright")],
    )
    gcc = Component(
        "libgcc and libstdc++",
        numbers["__GNUC__"],
        "GPL-3.0-or-later WITH GCC-exception-3.1",
        "https://gcc.gnu.org",
        "generic",
        license_files=[Path("/usr/share/doc/gcc-mingw-w64-base/copyright")],
    )
    return [mingw, gcc]


def linked_components(roots: list[str]) -> list[Component]:
    """The crates `roots` and all that they link, sorted. CARGO_BUILD_TARGET names another system than this one."""
    rustc = dict(line.split(": ", 1) for line in output_of("rustc", "-vV").splitlines()[1:])
    target = os.environ.get("CARGO_BUILD_TARGET", rustc["host"])
    crates = read_crates(target)
    tree = ["tree", "--locked", "--workspace", FEATURES, "--target", target, "--edges=normal,no-proc-macro", "--prefix=depth"]
    found: dict[str, Component] = {}
    path: list[Component] = []
    for depth, name, version in re.findall(r"^(\d+)(\S+) v(\S+)", output_of("cargo", *tree, "--color=never"), re.MULTILINE):
        crate, directory = crates[name, version]
        path[int(depth) :] = [crate]
        if len(path) > 1:
            path[-2].depends_on.add(crate.purl)
        if name in BUNDLED and crate.purl not in found:
            library = read_bundled(BUNDLED[name], directory)
            found[library.purl] = library
            crate.depends_on.add(library.purl)
        found[crate.purl] = crate

    std = Component("rust-std", rustc["release"], "MIT OR Apache-2.0", "https://github.com/rust-lang/rust", "generic")
    std.authors = ["The Rust Project Developers"]
    runtime = {component.purl: component for component in [std, *(mingw_runtime() if target.endswith("windows-gnu") else [])]}
    found |= runtime
    pending = [component for component in found.values() if component.name in roots]
    for root in pending:
        root.depends_on.update(runtime)
    linked: dict[str, Component] = {}
    while pending:
        component = pending.pop()
        if component.purl not in linked:
            linked[component.purl] = component
            pending.extend(found[purl] for purl in component.depends_on)
    return sorted(linked.values(), key=lambda component: (component.name, component.version))


def describe(component: Component) -> dict[str, object]:
    entry: dict[str, object] = {
        "type": "library",
        "bom-ref": component.purl,
        "name": component.name,
        "version": component.version,
        "licenses": [{"expression": component.license}],
    }
    if not component.is_own:
        entry["purl"] = component.purl
        entry["externalReferences"] = [{"type": "distribution", "url": component.source}]
    if component.sha256:
        entry["hashes"] = [{"alg": "SHA-256", "content": component.sha256}]
    return entry


def sbom(crate: str) -> str:
    components = linked_components([crate])
    program = next(component for component in components if component.name == crate)
    metadata: dict[str, object] = {"component": describe(program) | {"type": "application", "name": PROGRAMS[crate]}}
    if epoch := os.environ.get("SOURCE_DATE_EPOCH"):
        metadata["timestamp"] = datetime.fromtimestamp(int(epoch), UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    content = {
        "metadata": metadata,
        "components": [describe(component) for component in components if component is not program],
        "dependencies": [{"ref": component.purl, "dependsOn": sorted(component.depends_on)} for component in components],
    }
    serial = uuid.uuid5(uuid.NAMESPACE_URL, json.dumps(content))
    head = {"bomFormat": "CycloneDX", "specVersion": "1.5", "serialNumber": serial.urn, "version": 1}
    return json.dumps(head | content, indent=2)


def license_texts(component: Component) -> list[str]:
    """The component's own licence files. If it has none, the standard text of a licence that it offers."""
    if component.license_files:
        return [path.read_text(errors="replace").strip() for path in component.license_files]
    offered = component.license.split(" OR ")
    if "Apache-2.0" in offered:
        return [(ROOT / "LICENSE-APACHE").read_text().strip()]
    if "MIT" in offered:
        text = (ROOT / "LICENSE-MIT").read_text()
        holders = ", ".join(component.authors) or f"the authors of {component.name}"
        return [f"Copyright (c) {holders}\n\n{text[text.index('Permission') :].strip()}"]
    if component.license == "blessing":
        return ["In the public domain."]
    standard = Path("/usr/share/common-licenses", component.license)
    if not standard.is_file():
        sys.exit(f"third_party.py: {component.name} has no licence file, and no text of `{component.license}` is known")
    return [standard.read_text().strip()]


def licenses(crates: list[str]) -> str:
    components = [component for component in linked_components(crates) if not component.is_own]
    lines = [
        f"Third-party code in {' and '.join(PROGRAMS[crate] for crate in crates)}",
        "",
        "Each line names a library, its licence, and where its source code is. Quire uses all of them unchanged, including",
        "those under the Mozilla Public License (MPL-2.0). The licences and notices follow the list.",
        "",
    ]
    # Equal texts are printed once, whatever their line breaks.
    texts: dict[str, tuple[str, list[str]]] = {}
    for component in components:
        lines.append(f"{component.name} {component.version}  ({component.license})  {component.source}")
        for text in license_texts(component):
            texts.setdefault(" ".join(text.split()), (text, []))[1].append(f"{component.name} {component.version}")
    for text, users in texts.values():
        lines += ["", "=" * 80, *users, "-" * 80, text]
    return "\n".join(lines)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    commands.add_parser("sbom").add_argument("crate", choices=PROGRAMS)
    commands.add_parser("licenses").add_argument("crates", choices=PROGRAMS, nargs="+")
    arguments = parser.parse_args()
    print(sbom(arguments.crate) if arguments.command == "sbom" else licenses(arguments.crates))


if __name__ == "__main__":
    main()
