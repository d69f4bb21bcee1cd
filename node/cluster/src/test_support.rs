//! Nodes for the tests of this crate and of others. They run in this process, with real TLS and RocksDB.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Once;

pub use crate::storage::db::ROWS_READ;
use crate::{Cluster, StartOptions};

/// Prints the nodes' logs if `RUST_LOG` is set.
fn init_logging() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt().with_env_filter(filter).with_test_writer().try_init();
    });
}

/// A random loopback address for this test. On 127.0.0.1, another test could take a stopped node's port before the
/// node restarts.
pub(crate) fn own_host() -> [u8; 4] {
    thread_local! {
        static HOST: [u8; 4] = [127, 127, rand::random(), rand::random_range(1..255)];
    }
    HOST.with(|host| *host)
}

/// The options of a new node, whose data directory is `dir/name`.
pub fn start_options(dir: &Path, name: &str) -> StartOptions {
    init_logging();
    StartOptions {
        data_dir: dir.join(name),
        name: Some(name.to_owned()),
        zone: Some("hq".to_owned()),
        listen: Some(SocketAddr::from((own_host(), 0))),
        ..StartOptions::default()
    }
}

/// Creates a cluster of one node. Its data directory is `dir/name`.
pub async fn init(dir: &impl AsRef<Path>, name: &str) -> Cluster {
    Cluster::init(start_options(dir.as_ref(), name), "site").await.expect("create a cluster")
}
