//! Checks of a stopped or unresponsive node, from its data directory and machine alone.

use std::net::TcpListener;
use std::path::Path;

use quire_cluster::{DataDirInspection, ProblemFile, clock, holds_node, last_claim_renewal, refusal};
use quire_coordinator::store::rows;
use quire_device::web::browser::Browser;
use quire_platform::advice::{LIST_PORTS, START_SERVICE};
use quire_proto::id::Millis;

use super::certificate::CheckedCertificate;
use super::{DoctorFinding, certificate, directory, machine, pluralize, worst_first};

/// Checks the node on `dir`, given its `inspection`. `console` is the last address of its console.
pub(crate) async fn check_stopped_node(
    dir: &Path,
    inspection: &DataDirInspection,
    console: Option<std::net::SocketAddr>,
) -> Vec<DoctorFinding> {
    let mut found = directory::check(dir);
    if !dir.is_dir() {
        return found;
    }

    if waiting_reason(dir, inspection).is_some()
        || (start_error(dir, inspection).is_some() && !holds_node(dir))
    {
        // Its join or first start brings new keys and a new database. The advice for missing ones would found a
        // second cluster.
        found.retain(|finding| finding.check != "secret-files");
    } else {
        // The database comes first, because its damage may be why no process runs.
        found.extend(check_database(dir, inspection));
    }

    found.push(check_process(dir, inspection));
    let files = inspection.certificates().into_iter();
    let certificates: Vec<_> = files.map(|(name, der)| CheckedCertificate::from_file(name, der)).collect();
    if !certificates.is_empty() {
        found.extend(certificate::check_validity(&certificates, clock::now()));
    }

    if inspection.locked != Some(true) {
        let listen = inspection.listen().and_then(|text| text.parse().ok());
        found.extend(listen.map(|address| check_port("listen", address)));
        found.extend(console.map(|address| check_port("console", address)));
    }
    found.extend(machine::check(None, true));

    // The browser's profile must not be created in the data directory.
    let profile_dir = std::env::temp_dir().join(format!("quire-doctor-{}", std::process::id()));
    let browser = Browser::new(&profile_dir);
    found.extend(machine::check_chromium(&browser, None).await);
    browser.close().await;
    // The directory does not exist if no browser was started.
    drop(std::fs::remove_dir_all(&profile_dir));

    worst_first(found)
}

/// Why a running node from a template has not joined its cluster yet.
fn waiting_reason(dir: &Path, inspection: &DataDirInspection) -> Option<String> {
    ProblemFile::Waiting.read(dir).filter(|_| inspection.locked == Some(true))
}

/// The error with which the last process ended, unless the check `database` has the cause.
fn start_error(dir: &Path, inspection: &DataDirInspection) -> Option<String> {
    let is_damaged = holds_node(dir) && !inspection.damage.is_empty();
    ProblemFile::Start.read(dir).filter(|_| inspection.locked != Some(true) && !is_damaged)
}

fn check_process(dir: &Path, inspection: &DataDirInspection) -> DoctorFinding {
    const CHECK: &str = "node";
    let name = inspection.name().map_or("", |(name, _)| name).to_owned();
    let shown = dir.display();

    if let Some((what, fix)) = refusal::explain(dir)
        && inspection.locked != Some(true)
    {
        return DoctorFinding::problem(CHECK, format!("no node runs on {shown}, {what}"), fix).about(name);
    }

    if let Some(why) = waiting_reason(dir, inspection) {
        return DoctorFinding::problem(CHECK, "the node waits for its cluster", why).about(name);
    }

    if let Some(why) = start_error(dir, inspection) {
        let what = format!("no node runs on {shown}, and its last start ended with an error: {why}");
        let fix = format!("correct that. Then start the node as before, or the service with {START_SERVICE}");
        return DoctorFinding::problem(CHECK, what, fix).about(name);
    }

    let finding = match inspection.locked {
        Some(true) => DoctorFinding::problem(
            CHECK,
            "a process runs on the data directory and does not answer",
            "if it was just started, wait a moment: it looks for the other members first. Else read its log; if it stays so, \
             end that process and start the node again",
        ),
        Some(false) if !inspection.damage.is_empty() => DoctorFinding::problem(
            CHECK,
            format!("no node runs on {shown}, and none can start there as it is"),
            "follow the advice of the check `database`",
        ),
        Some(false) => DoctorFinding::problem(
            CHECK,
            format!("no node runs on {shown}"),
            format!("start it: `quire node --data-dir {shown}`, or {START_SERVICE}"),
        ),
        None => DoctorFinding::problem(CHECK, format!("no node answers on {shown}"), "see whether it runs"),
    };
    finding.about(name)
}

fn check_database(dir: &Path, inspection: &DataDirInspection) -> Vec<DoctorFinding> {
    const CHECK: &str = "database";
    let mut found: Vec<DoctorFinding> = inspection
        .damage
        .iter()
        .map(|why| {
            DoctorFinding::problem(
                CHECK,
                why.clone(),
                "follow the advice in this message; `quire doctor` on another node shows whether the cluster is healthy",
            )
        })
        .collect();

    let Some(view) = inspection.view() else {
        if found.is_empty() {
            let what = "a process holds it, so it was not opened";
            found.push(DoctorFinding::note(CHECK, what, ""));
        }
        return found;
    };

    match rows::meta(&view) {
        Ok(meta) => {
            let starts = inspection.start_count().unwrap_or(0);
            let devices = pluralize(meta.devices, "device", "devices");
            let starts = pluralize(starts, "time", "times");
            let what = format!("{} opens: {devices}, started {starts}", dir.join("db").display());
            found.push(DoctorFinding::ok(CHECK, what));
        }
        Err(error) => {
            let fix = "remove this node from the cluster, and join anew with an empty directory";
            found.push(DoctorFinding::problem(CHECK, error.to_string(), fix));
        }
    }
    found.extend(last_claim_renewal(&view).map(|at| check_last_heard(at, clock::now())));
    found
}

/// Reports a clock that is earlier than the last time committed here.
fn check_last_heard(at: Millis, now: Millis) -> DoctorFinding {
    const CHECK: &str = "last-heard";
    let what = format!("the cluster was last heard at {}", at.rfc3339());
    if now.0.saturating_add(60_000) < at.0 {
        return DoctorFinding::problem(
            CHECK,
            format!("{what}, but this machine's clock says {}", now.rfc3339()),
            "set the clock",
        );
    }
    DoctorFinding::ok(CHECK, what)
}

/// Checks that the node could listen on `address` now. `option` is the flag that sets it.
fn check_port(option: &'static str, address: std::net::SocketAddr) -> DoctorFinding {
    match TcpListener::bind(address) {
        Ok(_) => DoctorFinding::ok("ports", format!("{option} {address} is free")),
        Err(error) => DoctorFinding::problem(
            "ports",
            format!("{option} {address}: {error}"),
            format!("end what listens there ({LIST_PORTS}), or start the node with another --{option}"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use quire_cluster::test_support::init;
    use quire_cluster::{Cluster, StartOptions};

    use super::*;
    use crate::doctor::FindingState;

    /// Names, sizes and times of all files.
    fn footprint(dir: &Path) -> Vec<(std::path::PathBuf, u64, std::time::SystemTime)> {
        let mut files = Vec::new();
        let mut pending = vec![dir.to_owned()];
        while let Some(dir) = pending.pop() {
            for entry in std::fs::read_dir(dir).unwrap().flatten() {
                let meta = entry.metadata().unwrap();
                if meta.is_dir() {
                    pending.push(entry.path());
                }
                files.push((entry.path(), meta.len(), meta.modified().unwrap()));
            }
        }
        files.sort();
        files
    }

    fn finding_of<'a>(found: &'a [DoctorFinding], check: &str) -> &'a DoctorFinding {
        found
            .iter()
            .find(|finding| finding.check == check)
            .unwrap_or_else(|| panic!("no {check} in {found:?}"))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn doctor_leaves_a_stopped_nodes_data_dir_unchanged() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("n1");
        let cluster = init(&dir, "n1").await;
        let running = DataDirInspection::open(&path);
        assert_eq!((running.locked, running.view().is_none()), (Some(true), true), "a node holds it");
        assert!(check_process(&path, &running).what.contains("does not answer"));
        cluster.shutdown().await;

        let before = footprint(&path);
        let inspection = DataDirInspection::open(&path);
        let found = check_stopped_node(&path, &inspection, None).await;
        assert_eq!(finding_of(&found, "node").what, format!("no node runs on {}", path.display()));
        for check in ["database", "data-directory", "secret-files", "certificates", "ports"] {
            assert_eq!(finding_of(&found, check).state, FindingState::Ok, "{found:?}");
        }
        assert_eq!(footprint(&path), before, "the checks changed the directory");

        refusal::record(&path, "it was removed from the cluster. Let this machine join anew");
        let refused = check_process(&path, &inspection);
        assert!(
            refused.what.contains("removed") && refused.fix == "Let this machine join anew",
            "{refused:?}"
        );

        drop(inspection);
        let reopened =
            Cluster::open(StartOptions { data_dir: path, ..StartOptions::default() }).await.unwrap();
        reopened.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn doctor_reports_a_stopped_nodes_damaged_files_and_missing_data_dir() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("n1");
        init(&dir, "n1").await.shutdown().await;
        let key = path.join("node.key");
        let mut bytes = std::fs::read(&key).unwrap();
        bytes[9] ^= 1;
        std::fs::write(&key, bytes).unwrap();
        std::fs::remove_file(path.join("db").join("CURRENT")).unwrap();

        let found = check_stopped_node(&path, &DataDirInspection::open(&path), None).await;
        let damage: Vec<&DoctorFinding> =
            found.iter().filter(|finding| finding.check == "database").collect();
        assert!(damage.iter().any(|finding| finding.what.contains("node.key")), "{damage:?}");
        assert!(damage.iter().any(|finding| finding.what.contains("missing or was wiped")), "{damage:?}");
        let position = |check: &str| found.iter().position(|finding| finding.check == check);
        assert!(position("database") < position("node"), "{found:?}");
        assert!(!finding_of(&found, "node").fix.contains("start"), "{found:?}");

        let nowhere = dir.path().join("nowhere");
        let found = check_stopped_node(&nowhere, &DataDirInspection::open(&nowhere), None).await;
        assert_eq!((finding_of(&found, "data-directory").state, found.len()), (FindingState::Problem, 1));
        assert!(!nowhere.exists());
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn doctor_does_not_advise_a_node_that_waits_for_its_peers_to_found_a_cluster() {
        let dir = tempfile::TempDir::new().unwrap();
        let mut inspection = DataDirInspection::open(dir.path());
        inspection.locked = Some(true);
        let is_misleading =
            |finding: &DoctorFinding| finding.what.contains("--init") || finding.check == "secret-files";
        assert!(check_stopped_node(dir.path(), &inspection, None).await.iter().any(is_misleading));

        ProblemFile::Waiting.set(dir.path(), Some("a peer is down"));
        let found = check_stopped_node(dir.path(), &inspection, None).await;
        assert_eq!(finding_of(&found, "node").fix, "a peer is down");
        assert!(!found.iter().any(is_misleading), "{found:?}");
    }

    #[test]
    fn doctor_reports_a_clock_behind_the_last_commit_and_a_taken_port_as_problems() {
        assert_eq!(check_last_heard(Millis(200_000), Millis(100_000)).state, FindingState::Problem);
        assert_eq!(check_last_heard(Millis(200_000), Millis(190_000)).state, FindingState::Ok);

        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = taken.local_addr().unwrap();
        assert_eq!(check_port("listen", address).state, FindingState::Problem);
        assert_eq!(
            check_port("listen", std::net::SocketAddr::from(([127, 0, 0, 1], 0))).state,
            FindingState::Ok
        );
    }
}
