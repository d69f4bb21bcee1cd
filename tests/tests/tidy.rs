//! Source rules that a test can check: import layers, file and folder sizes, unique type names, no I/O in the
//! coordinator, the length of CI's list, and the links of the docs.
//! A rule that gets in the way is changed here, with its reason.

#![allow(clippy::unwrap_used, reason = "a test may panic on an unexpected result")]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// The top-level folders with Rust sources.
const FOLDERS: &[&str] = &["proto", "platform", "release", "coordinator", "node", "web", "admin", "tests"];

/// Layers of `node/src`, lowest first. A module imports only from lower layers; the top layer imports from all.
const NODE_LAYERS: &[&[&str]] = &[
    &["alert_targets", "read_now", "routes", "support", "telemetry", "work_runtime"],
    &["backups", "diagnosis", "doctor", "hints", "learn", "privacy", "recorder", "update", "web_probe"],
    &["collector", "leader", "upstream", "discovery", "console", "alerts"],
    &["config", "cli", "first_run", "fuzz", "scale_tests", "siem_log", "sim", "lib", "main"],
];

/// Layers of `node/src/collector`, in the same form. The top one is the loop.
const COLLECTOR_LAYERS: &[&[&str]] =
    &[&["host", "tasks"], &["shared"], &["search", "read", "reach"], &["mod", "follow", "loopback_tests"]];

/// The files of `node/src/collector` that the simulation replaces or does not run.
const NOT_SIMULATED: &[&str] = &[
    "host",
    "tasks",
    "read/capability",
    "read/exposure_check",
    "read/local",
    "read/scripts",
    "search/explore",
    "search/hinted/routers",
];

/// What the other files must not name, because a seed would no longer determine a run.
const UNSEEDED_NAMES: &[&str] = &[
    "tokio::time",
    "tokio::spawn",
    "tokio::task",
    "tokio::net",
    "Instant::now",
    "SystemTime",
    ".elapsed()",
    "UdpSocket",
    "rand::",
];

/// Layers of `admin/src`, in the same form.
const ADMIN_LAYERS: &[&[&str]] = &[
    &["clock", "secret"],
    &["database", "authority"],
    &["model", "data_dir"],
    &["list", "sheet"],
    &["store"],
    // The features.
    &["alerts", "backup", "equipment", "supplies"],
    &["privacy"],
    &["jobs"],
    &["alert_rules", "billing", "bundles", "profiles", "releases"],
    &["export", "fleet", "intake", "sites"],
    &["delivery", "import", "link", "sso"],
    &["login_throttle", "siem_log", "sim", "lib"],
];

/// Layers of `admin/console/src`, in the same form.
const ADMIN_CONSOLE_LAYERS: &[&[&str]] = &[&["console"], &["server"], &["cli", "lib", "main"]];

/// Layers of `admin/src/billing`, lowest first, by file. A file imports only from lower layers.
const BILLING_LAYERS: &[&[&str]] = &[
    // Values and rules.
    &["money", "percent", "adjustments/rows", "checks/kind", "machine/links", "machine/own_meters"],
    &["pages"],
    &["calendar", "typed_input"],
    &["checks/unnamed", "machine/placement", "prices/terms"],
    // The ledger.
    &["ledger/typed_chain", "prices/lookup", "typed_time"],
    &["ledger/history"],
    &["ledger/entries", "ledger/load"],
    &["ledger/days", "ledger/rows"],
    &["ledger/marks", "prices/rating"],
    &["machine/family", "typed_meters/opening", "usage"],
    &["ledger/accounts", "ledger/sums", "prices/bill", "split/history", "split/review", "typed_meters"],
    // Machines.
    &["machine/notes", "machine/sources", "manual_devices", "prices/overcharge", "unread"],
    &["merges"],
    &["machine/refresh", "replacements/reported"],
    // Reports.
    &["machine/list", "missing_meters", "report"],
    &["feed", "lost_meters", "prices/book"],
    &["overview/reasons"],
    &["overview/comparison", "overview/months"],
    &["checks", "effect", "statement"],
    // Changes, and final bills.
    &["adjustments", "changes", "contracts", "holds", "month_end", "prices/plans", "split/correction"],
    &["bills", "prices/cost_centres", "replacements/confirm"],
    &["schedule"],
];

/// Layers of `coordinator/src`, in the same form.
const COORDINATOR_LAYERS: &[&[&str]] = &[
    &["backoff", "calendar", "network", "version"],
    &["condition", "store"],
    &["profile", "settings"],
    &["discovery", "raft"],
    &["planner", "update", "upstream"],
    &["metering"],
    &["exposure", "health", "identity", "silence"],
    &["alert", "hints", "privacy", "schedule"],
    &["doubts"],
    &["state", "migrate", "lib", "slow_tests"],
];

/// Imports from axum that any module of the Web Admin may have: the URI parser, and the trait with `LimitedListener::accept`.
const NOT_HANDLERS: &[&str] = &["use axum::http::Uri;", "use axum::serve::Listener as _;"];

const WINDOWS_SOURCES: &str = "platform/src/windows";

/// The most lines in one file, without blank lines, comments and tests.
const MAX_LINES: usize = 600;

/// The most source files directly in one folder, without tests.
const MAX_FILES: usize = 24;

/// The most tests in `.ci/tests.txt`. CI must end within 50 minutes on two cores, so a new test replaces another.
const MAX_CI_TESTS: usize = 110;

/// What `coordinator/src` must not name: it does no I/O.
const IO_NAMES: &[&str] = &[
    "std::fs",
    "std::thread",
    "std::process",
    "std::env",
    "std::io",
    "Instant",
    "SystemTime",
    "UdpSocket",
    "TcpStream",
    "TcpListener",
    "ToSocketAddrs",
    "async fn",
    "tokio",
];

/// What `coordinator/Cargo.toml` must not depend on.
const IO_CRATES: &[&str] =
    &["tokio", "tonic", "openraft", "rocksdb", "rand", "reqwest", "getrandom", "futures"];

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Every `.rs` file below `dir`.
fn sources(dir: &Path) -> Vec<PathBuf> {
    files_below(dir, "rs")
}

/// Every file with this extension below `dir`, outside `target` and hidden folders.
fn files_below(dir: &Path, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let entries = fs::read_dir(dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));

    for entry in entries {
        let path = entry.expect("list a directory").path();
        let is_hidden = path.file_name().unwrap().to_string_lossy().starts_with('.');
        if path.is_dir() && !path.ends_with("target") && !is_hidden {
            found.extend(files_below(&path, extension));
        } else if path.extension().is_some_and(|actual| actual == extension) {
            found.push(path);
        }
    }

    found.sort();
    found
}

fn all_sources() -> Vec<PathBuf> {
    FOLDERS.iter().flat_map(|folder| sources(&workspace().join(folder))).collect()
}

/// Whether a file has only tests: it, or a folder above it within its crate, is named `tests` or `*_tests`.
fn is_test_file(file: &Path) -> bool {
    let relative = file.strip_prefix(workspace()).unwrap_or(file).with_extension("");
    // The first folder is the crate, which may be `tests/` itself.
    relative.iter().skip(1).any(|part| part.to_string_lossy().ends_with("tests"))
}

/// The numbered lines of product code in a file: no comments, and nothing from the first inline `#[cfg(test)]` module
/// on.
fn product_lines(file: &Path) -> Vec<(usize, String)> {
    if is_test_file(file) {
        return Vec::new();
    }

    let text = fs::read_to_string(file).expect("read a source file");
    let mut lines = Vec::new();
    let mut rest = text.lines().enumerate().peekable();
    while let Some((n, line)) = rest.next() {
        let next_opens_module =
            rest.peek().is_some_and(|(_, next)| next.trim_start().starts_with("mod ") && next.ends_with('{'));
        if line.trim() == "#[cfg(test)]" && next_opens_module {
            break;
        }
        if !line.trim_start().starts_with("//") {
            lines.push((n + 1, line.to_owned()));
        }
    }
    lines
}

/// The top-level modules that a line names after `crate::`, including those in a `{...}` group.
fn crate_imports(line: &str) -> Vec<String> {
    let word = |text: &str| text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();

    let mut found = Vec::new();
    for (at, _) in line.match_indices("crate::") {
        let rest = &line[at + "crate::".len()..];
        match rest.strip_prefix('{') {
            None => found.push(word(rest)),
            Some(group) => {
                let mut depth = 0;
                let parts = group.split(|c| {
                    depth += i32::from(c == '{') - i32::from(c == '}');
                    c == ',' && depth == 0
                });
                found.extend(parts.map(|part| word(part.trim())).filter(|part| !part.is_empty()));
            }
        }
    }
    found
}

/// The top-level module of a file below `src`.
fn module_of(src: &Path, file: &Path) -> String {
    let first = file.strip_prefix(src).unwrap().iter().next().unwrap();
    first.to_string_lossy().trim_end_matches(".rs").to_owned()
}

/// The lines of a crate, or of one of its top-level modules, that import from their own layer or a higher one.
fn upward_imports(src: &Path, layers: &[&[&str]]) -> Vec<String> {
    let layer_of = |module: &str| layers.iter().position(|layer| layer.contains(&module));
    let own_path = format!("crate::{}::", src.file_name().unwrap().to_string_lossy());
    let mut violations = Vec::new();
    for file in sources(src) {
        let module = module_of(src, &file);
        let relative = file.strip_prefix(src).unwrap();
        let Some(layer) = layer_of(&module) else {
            violations.push(format!("{}: its module is in no layer", relative.display()));
            continue;
        };
        if layer == layers.len() - 1 {
            continue;
        }

        let to_root = "super::".repeat(relative.iter().count() - usize::from(relative.ends_with("mod.rs")));
        for (n, line) in product_lines(&file) {
            for other in crate_imports(&line.replace(&to_root, "crate::").replace(&own_path, "crate::")) {
                if other != module && layer_of(&other).is_some_and(|other_layer| other_layer >= layer) {
                    violations.push(format!("{}:{n}: {module} must not import {other}", relative.display()));
                }
            }
        }
    }
    violations
}

#[test]
fn modules_import_only_from_lower_layers() {
    for (src, layers) in [
        ("coordinator/src", COORDINATOR_LAYERS),
        ("node/src", NODE_LAYERS),
        ("node/src/collector", COLLECTOR_LAYERS),
        ("admin/src", ADMIN_LAYERS),
        ("admin/console/src", ADMIN_CONSOLE_LAYERS),
    ] {
        let violations = upward_imports(&workspace().join(src), layers);
        assert!(violations.is_empty(), "in {src}:\n{}", violations.join("\n"));
    }
}

#[test]
fn only_the_collectors_loop_names_the_collector() {
    let src = workspace().join("node/src/collector");
    let mut files = sources(&src);
    files.retain(|file| !COLLECTOR_LAYERS.last().unwrap().contains(&module_of(&src, file).as_str()));
    files.retain(|file| product_lines(file).iter().any(|(_, line)| has_word(line, "Collector")));
    assert!(files.is_empty(), "give the part its own state, or use `Workload`: {files:#?}");
}

#[test]
fn simulated_collector_code_is_deterministic() {
    let src = workspace().join("node/src/collector");
    let mut files = sources(&src);
    files
        .retain(|file| !NOT_SIMULATED.iter().any(|path| file.with_extension("").starts_with(src.join(path))));

    let mut violations = Vec::new();
    for file in files {
        for pair in product_lines(&file).windows(2) {
            let (n, line) = &pair[0];
            let selects_at_random =
                line.contains("select!") && !pair.iter().any(|(_, line)| line.contains("biased;"));
            if selects_at_random || UNSEEDED_NAMES.iter().any(|name| line.contains(name)) {
                violations.push(format!("{}:{n}: {}", file.display(), line.trim()));
            }
        }
    }
    assert!(violations.is_empty(), "use the host, `clock`, `tasks` or `biased;`:\n{}", violations.join("\n"));
}

/// The layer of the file of `billing` that a path such as `ledger::rows::all_rows` names.
fn billing_layer(path: &str) -> Option<usize> {
    let segments: Vec<&str> = path.split("::").map(str::trim).collect();
    let layer_of = |file: String| BILLING_LAYERS.iter().position(|layer| layer.contains(&file.as_str()));

    (1..=segments.len().min(2)).rev().find_map(|length| layer_of(segments[..length].join("/")))
}

/// The paths that a line names after `crate::billing::`, one for each part of a group.
fn billing_imports(line: &str) -> Vec<String> {
    let Some((_, path)) = line.trim_end_matches([';', '}']).split_once("crate::billing::") else {
        return Vec::new();
    };
    let path = path.split(" as ").next().unwrap();

    match path.split_once('{') {
        Some((prefix, group)) => group.split(',').map(|part| format!("{prefix}{part}")).collect(),
        None => vec![path.to_owned()],
    }
}

#[test]
fn billing_files_import_only_from_lower_layers() {
    let src = workspace().join("admin/src/billing");
    let mut violations = Vec::new();

    for file in sources(&src).iter().filter(|file| !is_test_file(file)) {
        let relative = file.strip_prefix(&src).unwrap().with_extension("");
        let own_layer = billing_layer(&relative.to_string_lossy().replace('/', "::"));
        for (n, line) in product_lines(file) {
            for import in billing_imports(&line) {
                if own_layer
                    .zip(billing_layer(&import))
                    .is_none_or(|(own_layer, other_layer)| other_layer >= own_layer)
                {
                    violations.push(format!("{}:{n}: {import}", relative.display()));
                }
            }
        }
    }

    assert!(violations.is_empty(), "these need a lower layer:\n{}", violations.join("\n"));
    assert_eq!(
        billing_imports("use crate::billing::prices::{plans, book};"),
        ["prices::plans", "prices:: book"]
    );
    assert!(billing_layer("prices:: book") > billing_layer("machine::sources::join_sources"));
}

#[test]
fn import_layer_check_reports_an_import_from_a_higher_layer() {
    let src = tempfile::tempdir().unwrap();
    fs::create_dir(src.path().join("store")).unwrap();
    let text = "use crate::model::SiteLine;\nuse crate::link::LinkService;\nuse super::super::billing;\n";
    fs::write(src.path().join("store/sites.rs"), text).unwrap();

    assert_eq!(
        upward_imports(src.path(), ADMIN_LAYERS),
        ["store/sites.rs:2: store must not import link", "store/sites.rs:3: store must not import billing"]
    );
}

/// A method needs no import, so one that a higher layer adds could be called from a lower one.
#[test]
fn web_admin_types_have_methods_only_in_their_own_module() {
    let src = workspace().join("admin/src");
    let mut defined = BTreeMap::new();
    let mut extended = Vec::new();

    for file in sources(&src) {
        for (n, line) in product_lines(&file) {
            defined.extend(public_type(&line).map(|name| (name.to_owned(), module_of(&src, &file))));
            if let Some(name) = line.strip_prefix("impl ").and_then(|rest| rest.strip_suffix(" {")) {
                extended.push((name.to_owned(), file.clone(), n));
            }
        }
    }

    extended.retain(|(name, file, _)| {
        defined.get(name).is_some_and(|defining_module| *defining_module != module_of(&src, file))
    });
    assert!(extended.is_empty(), "write functions instead: {extended:#?}");
}

#[test]
fn web_admin_has_http_handlers_only_in_console_and_inserts_readings_only_in_intake() {
    let src = workspace().join("admin/src");
    let mut violations = Vec::new();

    for (text, owner) in [("axum::", "console"), ("INTO readings", "intake")] {
        for file in sources(&src).iter().filter(|file| module_of(&src, file) != owner) {
            let mut lines = product_lines(file);
            lines.retain(|(_, line)| line.contains(text) && !NOT_HANDLERS.contains(&line.as_str()));
            violations.extend(
                lines.iter().map(|(n, _)| format!("{}:{n}: `{text}` belongs in {owner}", file.display())),
            );
        }
    }

    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// The tables of billing, each with the one module that writes it.
const TABLE_WRITERS: &[(&str, &str)] = &[
    ("accepted_checks", "billing/checks"),
    ("adjustments", "billing/adjustments"),
    ("bill_periods", "billing/bills"),
    ("bill_prices", "billing/prices/bill"),
    ("billed", "billing/ledger/marks"),
    ("bills", "billing/bills"),
    ("contract_gaps", "billing/contracts"),
    ("contract_terms", "equipment/terms"),
    ("cost_centres", "billing/prices/cost_centres"),
    ("done_bills", "billing/month_end"),
    ("equipment", "equipment"),
    ("former_enrolments", "sites/enrolment"),
    ("former_equipment_ids", "equipment"),
    ("ledger_sums", "billing/ledger/sums"),
    ("machine_links", "billing/machine/links"),
    ("machine_meters", "billing/machine/own_meters"),
    ("machine_sources", "store/machine_sources"),
    ("manual_devices", "billing/manual_devices"),
    ("meter_accounts", "billing/ledger/accounts"),
    ("month_totals", "billing/overview/months"),
    ("placements", "billing/machine"),
    ("price_plans", "billing/prices/plans"),
    ("service_notes", "billing/machine/notes"),
    ("site_moves", "billing/contracts"),
    ("split_reviews", "billing/split/review"),
    ("statements", "billing/statement"),
    ("typed_meters", "billing/typed_meters"),
];

#[test]
fn each_billing_table_is_written_by_one_module() {
    let src = workspace().join("admin/src");
    let mut violations = Vec::new();
    let mut written = Vec::new();

    // A privacy mask redacts texts in any table.
    for file in sources(&src).iter().filter(|file| module_of(&src, file) != "privacy") {
        for (n, line) in product_lines(file) {
            for (table, writer) in TABLE_WRITERS {
                let write_patterns = [
                    format!("INTO {table} "),
                    format!("UPDATE {table} "),
                    format!("DELETE FROM {table} "),
                    format!("\"{table} ("),
                ];
                if write_patterns.iter().any(|text| line.contains(text)) {
                    written.push(table);
                    if !file.with_extension("").starts_with(src.join(writer)) {
                        violations.push(format!("{}:{n}: only {writer} writes `{table}`", file.display()));
                    }
                }
            }
        }
    }

    assert!(violations.is_empty(), "{}", violations.join("\n"));
    assert!(TABLE_WRITERS.iter().all(|(table, _)| written.contains(&table)), "a table has no writer");
}

#[test]
fn no_source_file_exceeds_the_line_limit() {
    let length = |file: &Path| product_lines(file).iter().filter(|(_, line)| !line.is_empty()).count();
    let lengths = all_sources().into_iter().map(|file| (length(&file), file));
    let long: Vec<_> = lengths.filter(|(lines, _)| *lines > MAX_LINES).collect();
    assert!(long.is_empty(), "longer than {MAX_LINES} lines: {long:#?}");
}

#[test]
fn no_source_folder_exceeds_the_file_count_limit() {
    let mut counts: BTreeMap<PathBuf, usize> = BTreeMap::new();
    for file in all_sources().iter().filter(|file| !is_test_file(file)) {
        *counts.entry(file.parent().unwrap().to_owned()).or_default() += 1;
    }
    counts.retain(|_, count| *count > MAX_FILES);
    assert!(counts.is_empty(), "more than {MAX_FILES} source files: {counts:#?}");
}

#[test]
fn every_source_file_has_a_header_comment() {
    let mut files = all_sources();
    files.retain(|file| !fs::read_to_string(file).unwrap().starts_with("//!"));
    assert!(files.is_empty(), "no `//!` header: {files:#?}");
}

/// `make test` leaves these crates out, and the rest of `make test-full` runs only ignored tests.
#[test]
fn every_test_outside_the_default_members_is_in_the_full_tier() {
    let mut files = ["tests/model", "tests/sim", "tests/trials"]
        .map(|folder| sources(&workspace().join(folder)))
        .concat();
    files.retain(|file| {
        let text = fs::read_to_string(file).unwrap();
        let tests = text.matches("#[test]").count() + text.matches("#[tokio::test").count();
        tests != text.matches("#[ignore = \"full tier\"]").count()
    });
    assert!(files.is_empty(), "mark each test `#[ignore = \"full tier\"]`: {files:#?}");
}

/// `tests/run.sh --ci` checks that each name is that of a test.
#[test]
fn ci_list_is_short_and_names_each_test_once() {
    let list = fs::read_to_string(workspace().join(".ci/tests.txt")).unwrap();
    let mut names: Vec<&str> =
        list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    names.sort_unstable();

    let repeated: Vec<_> = names.windows(2).filter(|pair| pair[0] == pair[1]).collect();
    assert!(repeated.is_empty(), "named twice: {repeated:?}");
    assert!(
        (1..=MAX_CI_TESTS).contains(&names.len()),
        ".ci/tests.txt names {} tests, and may name {MAX_CI_TESTS}: leave another to `make test-full`",
        names.len()
    );
}

/// That crate's manifest has `test = false`, so a unit test there would never run.
#[test]
fn web_admin_console_crate_has_no_unit_tests() {
    const MARKS: [&str; 4] = ["#[test]", "#[tokio::test", "#[cfg(test)]", "test_on_both"];

    let mut files = sources(&workspace().join("admin/console/src"));
    files.retain(|file| {
        let text = fs::read_to_string(file).unwrap();
        MARKS.iter().any(|mark| text.contains(mark))
    });
    assert!(files.is_empty(), "move these tests to admin/tests: {files:#?}");
}

#[test]
fn no_two_public_types_share_a_name() {
    let mut defined: BTreeMap<String, Vec<String>> = BTreeMap::new();
    // The Unix and Windows modules have the same type names on purpose.
    for file in all_sources().into_iter().filter(|file| !file.starts_with(workspace().join(WINDOWS_SOURCES)))
    {
        for (n, line) in product_lines(&file) {
            if let Some(name) = public_type(&line) {
                defined.entry(name.to_owned()).or_default().push(format!("{}:{n}", file.display()));
            }
        }
    }

    defined.retain(|_, places| places.len() > 1);
    assert!(defined.is_empty(), "name each for its subject: {defined:#?}");
}

/// The name of the type or trait that a line defines, unless it is private.
fn public_type(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace();
    let visibility = words.next()?;
    let keyword = words.next()?;
    let rest = words.next()?;

    let is_public = visibility == "pub" || visibility.starts_with("pub(");
    let name = rest.split(|c: char| !c.is_alphanumeric() && c != '_').next()?;
    // The name is empty where a macro supplies it.
    (is_public && !name.is_empty() && ["struct", "enum", "trait", "type"].contains(&keyword)).then_some(name)
}

#[test]
fn coordinator_does_no_io() {
    let folder = workspace().join("coordinator");
    let mut violations = Vec::new();

    for file in sources(&folder.join("src")) {
        for (n, line) in product_lines(&file) {
            for word in IO_NAMES.iter().filter(|word| has_word(&line, word)) {
                violations.push(format!("{}:{n}: {word}", file.display()));
            }
        }
    }

    let manifest: toml::Table = fs::read_to_string(folder.join("Cargo.toml")).unwrap().parse().unwrap();
    let dependencies = manifest.get("dependencies").and_then(toml::Value::as_table).unwrap();
    violations.extend(
        IO_CRATES
            .iter()
            .filter(|name| dependencies.contains_key(**name))
            .map(|name| format!("depends on {name}")),
    );

    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// This holds on machines that cannot compile for Windows, too.
#[test]
fn only_the_platform_crate_has_os_specific_code() {
    const NAMES: [&str; 9] = [
        "os::unix",
        "os::fd",
        "os::windows",
        "signal::unix",
        "UnixListener",
        "UnixStream",
        "target_os",
        "(unix)",
        "(windows)",
    ];

    let mut violations = Vec::new();
    for folder in ["proto", "coordinator", "node", "node/cluster", "node/snmp", "node/device", "web"] {
        for file in sources(&workspace().join(folder).join("src")) {
            let os_specific = product_lines(&file)
                .into_iter()
                .filter(|(_, line)| NAMES.iter().any(|name| line.contains(name)));
            violations
                .extend(os_specific.map(|(n, line)| format!("{}:{n}: {}", file.display(), line.trim())));
        }
    }
    assert!(violations.is_empty(), "move these into platform:\n{}", violations.join("\n"));
}

#[test]
fn no_channel_is_unbounded() {
    let mut violations = Vec::new();
    for folder in [
        "coordinator",
        "node",
        "platform",
        "node/cluster",
        "node/snmp",
        "node/device",
        "web",
        "admin",
        "admin/console",
    ] {
        for file in sources(&workspace().join(folder).join("src")) {
            for (n, line) in product_lines(&file) {
                if line.contains("unbounded_channel(")
                    || line.contains("mpsc::channel()")
                    || line.contains("unbounded()")
                {
                    violations.push(format!("{}:{n}: {}", file.display(), line.trim()));
                }
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// The numbered lines of a Markdown file outside its code blocks.
fn prose_lines(file: &Path) -> Vec<(usize, String)> {
    let mut lines = Vec::new();
    let mut in_code = false;
    for (n, line) in fs::read_to_string(file).unwrap().lines().enumerate() {
        if line.trim_start().starts_with("```") {
            in_code = !in_code;
        } else if !in_code {
            lines.push((n + 1, line.to_owned()));
        }
    }
    lines
}

/// The anchors of a Markdown file's headings, as GitHub names them.
fn anchors(file: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for (_, line) in prose_lines(file).iter().filter(|(_, line)| line.starts_with('#')) {
        let mut name = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        name.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');

        let mut anchor = name.clone();
        let mut repeats = 0;
        while found.contains(&anchor) {
            repeats += 1;
            anchor = format!("{name}-{repeats}");
        }
        found.push(anchor);
    }
    found
}

/// The relative links and images in the Markdown files below `root` whose file or heading is missing.
fn broken_links(root: &Path) -> Vec<String> {
    let mut broken = Vec::new();
    for file in files_below(root, "md") {
        for (n, line) in prose_lines(&file) {
            let links = line.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next());
            for link in links.filter(|link| !link.contains(':')) {
                let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
                let target = if path.is_empty() { file.clone() } else { file.parent().unwrap().join(path) };
                let resolves = if anchor.is_empty() {
                    target.exists()
                } else {
                    target.is_file() && anchors(&target).iter().any(|known| known == anchor)
                };
                if !resolves {
                    broken.push(format!("{}:{n}: {link}", file.strip_prefix(root).unwrap().display()));
                }
            }
        }
    }
    broken
}

#[test]
fn every_link_in_the_docs_resolves() {
    let broken = broken_links(&workspace());
    assert!(broken.is_empty(), "no such file or heading:\n{}", broken.join("\n"));
}

#[test]
fn docs_link_check_reports_a_missing_file_or_heading() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("docs")).unwrap();
    let readme = "# A node's `[http_login]`\n## Twice\n## Twice\n```\n# Comment\n[code](none.md)\n```\n";
    fs::write(root.path().join("README.md"), readme).unwrap();

    let page = [
        "# Top",
        "[a](../README.md#a-nodes-http_login) [b](../README.md#twice-1) [c](#top) [d](https://example.com)",
        "[e](README.md) ![f](none.png) [g](../README.md#comment) [h](#twice)",
    ];
    fs::write(root.path().join("docs/page.md"), page.join("\n")).unwrap();

    let missing = ["README.md", "none.png", "../README.md#comment", "#twice"];
    assert_eq!(broken_links(root.path()), missing.map(|link| format!("docs/page.md:3: {link}")));
}

/// Whether `line` contains `word`, other than as a part of a longer name.
fn has_word(line: &str, word: &str) -> bool {
    let is_name_char = |c: Option<char>| c.is_some_and(|c| c.is_alphanumeric() || c == '_');
    line.match_indices(word).any(|(at, _)| {
        !is_name_char(line[..at].chars().next_back()) && !is_name_char(line[at + word.len()..].chars().next())
    })
}

#[test]
fn source_scanners_recognise_imports_words_types_and_test_files() {
    assert_eq!(crate_imports("use crate::{snmp::{a, b}, device::x, tls};"), ["snmp", "device", "tls"]);
    assert_eq!(
        crate_imports("    let x = crate::console::Guard::open(crate::clock::now());"),
        ["console", "clock"]
    );
    assert!(has_word("use std::time::Instant;", "Instant") && !has_word("Instantly", "Instant"));
    assert_eq!(public_type("pub(super) struct Window<'a> {"), Some("Window"));
    assert_eq!(public_type("struct Window {").or(public_type("pub fn window() {")), None);
    assert!(is_test_file(&workspace().join("coordinator/src/state/devices_tests/events.rs")));
    assert!(!is_test_file(&workspace().join("tests/src/fleet.rs")));
}
