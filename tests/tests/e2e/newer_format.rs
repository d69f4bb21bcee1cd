//! A data directory that a newer RocksDB wrote is not reported as damaged, and opens again with a build that can read
//! it.

use std::fs;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use anyhow::{Result, ensure};
use quire_tests::cluster::TestCluster;

/// A table file ends with its format version (4 bytes) and a magic number (8 bytes).
const VERSION_FROM_END: u64 = 12;

/// Flips a high bit of every table file's format version, and returns the number of files.
fn toggle_format_version(db: &Path) -> Result<usize> {
    let paths = fs::read_dir(db)?.flatten().map(|entry| entry.path());
    let tables: Vec<_> =
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "sst")).collect();
    for path in &tables {
        let file = fs::OpenOptions::new().read(true).write(true).open(path)?;
        let mut version = [0];
        let offset = file.metadata()?.len() - VERSION_FROM_END;
        file.read_exact_at(&mut version, offset)?;
        file.write_all_at(&[version[0] ^ 0x40], offset)?;
    }
    Ok(tables.len())
}

#[test]
fn database_of_a_newer_rocksdb_is_reported_as_newer_and_left_intact() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1"])?;
    // A start writes the write-ahead log to table files.
    cluster.stop("n1")?;
    cluster.restart("n1")?;
    cluster.await_all_alive()?;
    cluster.stop("n1")?;

    let db = cluster.node("n1")?.data.join("db");
    ensure!(toggle_format_version(&db)? > 0, "no table file");
    for command in ["node", "doctor"] {
        let output = cluster.quire("n1", &[command])?;
        let text = format!("{}{}", output.stdout, output.stderr);
        ensure!(output.code == 1 && text.contains("newer RocksDB"), "{output:?}");
        ensure!(!text.contains("damaged") && !text.contains("empty directory"), "{output:?}");
    }

    toggle_format_version(&db)?;
    cluster.restart("n1")?;
    cluster.await_all_alive()?;
    cluster.finish()
}
