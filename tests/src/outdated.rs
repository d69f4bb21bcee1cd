//! Detection of programs that are older than their sources.
//!
//! `cargo test --test e2e` compiles the product's libraries, but does not link the programs of other packages again.
//! The libraries' dep-info files name the sources. They leave out the files of unit tests, for which Cargo links nothing.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::SystemTime;

use anyhow::{Result, anyhow};

struct Program {
    name: &'static str,
    main: &'static str,
    /// Without [`SHARED_LIBRARIES`].
    libraries: &'static [&'static str],
}

const PROGRAMS: [Program; 2] = [
    Program {
        name: "quire",
        main: "node/src/main.rs",
        libraries: &["quire_node", "quire_cluster", "quire_device", "quire_snmp", "quire_updater"],
    },
    Program {
        name: "quire-admin",
        main: "admin/console/src/main.rs",
        libraries: &["quire_admin_console", "quire_admin"],
    },
];
const SHARED_LIBRARIES: [&str; 5] =
    ["quire_coordinator", "quire_platform", "quire_proto", "quire_release", "quire_web"];

/// Fails if a program in Cargo's output directory `dir` is outdated. Edits after a process's first call do not count.
pub(crate) fn ensure_current(dir: &Path) -> Result<()> {
    static PROBLEM: OnceLock<Option<String>> = OnceLock::new();

    let problem = PROBLEM.get_or_init(|| find_problem(Path::new(env!("CARGO_MANIFEST_DIR")).parent()?, dir));
    problem.as_ref().map_or(Ok(()), |problem| Err(anyhow!("{problem}")))
}

fn find_problem(root: &Path, dir: &Path) -> Option<String> {
    let builds = dir.join("build");
    if !builds.is_dir() {
        return None;
    }

    PROGRAMS.iter().find_map(|program| {
        let path = dir.join(program.name);
        let linked_at = modified(&path)?;

        let libraries = program.libraries.iter().chain(&SHARED_LIBRARIES);
        let compiled = libraries.flat_map(|library| library_sources(&builds, library));
        // Each variant of the build has its own generated code, so the schema stands for it.
        let sources =
            compiled.filter(|source| !source.starts_with(dir)).chain(files_in(&root.join("proto/schema")));
        let newer = sources
            .chain([program.main.into()])
            .find(|source| modified(&root.join(source)) > Some(linked_at))?;

        Some(format!("{} is older than {}: run `cargo build --bins` first", path.display(), newer.display()))
    })
}

/// The sources of a library's latest build. Cargo keeps each build in `PACKAGE/HASH/out`.
fn library_sources(builds: &Path, library: &str) -> Vec<PathBuf> {
    let dated_dep_info = |build: PathBuf| {
        let hash = build.file_name()?.display();
        let built_at = modified(&build.join(format!("out/lib{library}-{hash}.rlib")))?;
        Some((built_at, build.join(format!("out/{library}-{hash}.d"))))
    };
    let latest =
        files_in(&builds.join(library.replace('_', "-"))).into_iter().filter_map(dated_dep_info).max();
    let rules = latest.and_then(|(_, path)| fs::read_to_string(path).ok()).unwrap_or_default();

    // Each source is the target of an empty rule.
    rules
        .lines()
        .filter_map(|rule| rule.strip_suffix(':'))
        .map(|path| path.replace("\\ ", " ").into())
        .collect()
}

fn files_in(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).ok()?.modified().ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn sources_are_found_in_the_directory_of_this_cargo() {
        let this = std::env::current_exe().unwrap();
        let builds = this.ancestors().find(|dir| dir.ends_with("build")).unwrap();

        assert!(library_sources(builds, "quire_proto").contains(&"proto/src/lib.rs".into()));
    }

    #[test]
    fn program_is_outdated_only_by_the_sources_that_it_links() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str, second: u64| {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            fs::File::open(path)
                .unwrap()
                .set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(second))
                .unwrap();
        };
        let problem = || find_problem(root.path(), &root.path().join("debug"));

        write(
            "debug/build/quire-snmp/1/out/quire_snmp-1.d",
            "libquire_snmp-1.rlib: a\\ b.rs\n\na\\ b.rs:\n",
            1,
        );
        write("debug/build/quire-snmp/1/out/libquire_snmp-1.rlib", "", 1);
        write("debug/quire", "", 2);
        write("debug/quire-admin", "", 2);
        write("debug/build/quire-snmp/2/out/quire_snmp-2.d", "tests.rs:\n", 3);
        write("tests.rs", "", 3);
        assert_eq!(problem(), None);

        write("a b.rs", "", 3);
        assert!(problem().unwrap().ends_with("/quire is older than a b.rs: run `cargo build --bins` first"));

        write("debug/quire", "", 4);
        assert_eq!(problem(), None);
    }
}
