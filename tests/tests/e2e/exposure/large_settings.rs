//! Settings at and beyond their size limits, in both consoles under a memory cap.

use anyhow::{Context as _, Result, ensure};
use quire_test_support::memory::MemoryCap;
use quire_tests::cluster::TestCluster;
use serde_json::json;

use super::{CREATE_TOKEN, TokenClient};

const MAX_GROWTH_MB: u64 = 100;

#[test]
#[ignore = "full tier"]
fn oversized_settings_take_bounded_memory_on_the_node_and_the_web_admin() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.enroll("acme")?;
    // Wait for the site's report, which it sends before a job's result.
    cluster.job("acme", &["service-mode", "on"])?;
    let node = TokenClient::new(cluster.node("n1")?.console, cluster.quire_any(CREATE_TOKEN)?)?;
    let admin = TokenClient::new(
        cluster.admin().context("no Web Admin")?.console,
        cluster.quire_admin(CREATE_TOKEN)?,
    )?;

    let caps: Vec<_> =
        cluster.process_ids().into_iter().map(|pid| MemoryCap::set(pid, MAX_GROWTH_MB)).collect();
    let lines = |line: &str| (0..8_000).map(|n| line.replace('N', &n.to_string())).collect::<String>();
    let nested = lines(&format!("kN{}=1\n", ".a".repeat(55)));

    for (client, path) in [(&node, "/settings"), (&admin, "/sites/acme/settings")] {
        for (form, wanted) in [
            (format!("text={nested}"), 413),
            ("a&".repeat(2 << 20), 413),
            (format!("discovery.exclude={}", "1;".repeat(400_000)), 413),
            (format!("text={}", lines("kN=1\n")), 422),
        ] {
            let (status, page) = client.post(path, &format!("version=0&{form}"))?;
            ensure!(
                status == wanted && page.len() < 300_000,
                "{path} {form:.30}: {status}, {} bytes",
                page.len()
            );
        }
    }

    for (toml, wanted, words) in [
        (nested.clone(), 400, "50000 at the most"),
        (lines("kN=1\n"), 400, "and 7900 more problems"),
        (lines("kN='masked:'\n"), 200, "+k7999"),
        (lines("[[snmp]]\nversion='2c'\ncommunity='cN'\n"), 200, "+[[snmp]]"),
    ] {
        let body = json!({"sites": ["acme"], "merge": true, "toml": toml}).to_string();
        let (status, text) = admin.post("/api/v1/settings/preview", &body)?;
        ensure!(status == wanted && text.contains(words), "{toml:.30}: {status} {text:.300}");
    }

    for cap in caps {
        cap.check();
    }
    cluster.finish()
}
