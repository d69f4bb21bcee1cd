//! Tests of the Prometheus rules and the Grafana dashboards in `deploy/monitoring`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::{http_get, run, wait};
use serde_json::{Value, json};

/// promtool evaluates every rule for each simulated minute, and shares the cores with the other tests' clusters.
const PROMTOOL_TIMEOUT: Duration = Duration::from_secs(600);

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/monitoring").join(name)
}

fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("quire_")).collect()
}

#[test]
#[ignore = "full tier"]
fn promtool_accepts_the_rules_and_the_dashboard_queries() -> Result<()> {
    let promtool = Path::new("/usr/bin/promtool");
    if !promtool.exists() {
        skip(Need::Tool, "promtool is not installed");
        return Ok(());
    }

    let tests = std::fs::read_to_string(file("quire-rules-test.yml"))?;
    for line in std::fs::read_to_string(file("quire-rules.yml"))?.lines() {
        let name = line.trim().strip_prefix("- alert: ");
        ensure!(name.is_none_or(|name| tests.contains(name)), "no test of {name:?}");
    }

    let check = |verb: &str, path: &Path| {
        run(promtool, &[verb, "rules", &path.to_string_lossy()], PROMTOOL_TIMEOUT)?.ok()
    };
    check("test", &file("quire-rules-test.yml"))?;

    // Wrap the dashboards' queries in recording rules, which promtool can parse. JSON is valid YAML.
    let mut panels = Vec::new();
    for name in ["quire-dashboard.json", "quire-fleet-dashboard.json"] {
        let dashboard: Value = serde_json::from_slice(&std::fs::read(file(name))?)?;
        panels.extend(dashboard["panels"].as_array().context("no panels")?.clone());
    }
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let expressions = targets.filter_map(|target| target["expr"].as_str());
    let rules: Vec<Value> = expressions
        .enumerate()
        .map(|(n, expr)| json!({"record": format!("q{n}"), "expr": expr.replace("$__rate_interval", "5m")}))
        .collect();
    ensure!(rules.len() >= 10, "{} queries", rules.len());

    let queries = tempfile::NamedTempFile::new()?;
    std::fs::write(&queries, json!({"groups": [{"name": "dashboard", "rules": rules}]}).to_string())?;
    check("check", queries.path()).map(drop)
}

#[test]
#[ignore = "full tier"]
fn every_metric_in_the_prometheus_rules_and_grafana_dashboard_is_served() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    let admin = cluster.admin().context("no Web Admin")?.console;

    let served = wait("the leader's metrics", TRANSITION_TIMEOUT, || {
        let text =
            [http_get(cluster.node("n1")?.console, "/metrics")?.1, http_get(admin, "/metrics")?.1].concat();
        for sample in ["quire_leader 1", "quire_members_down 0", "quire_disk_low 0", "quire_enrolled 0"] {
            ensure!(text.lines().any(|line| line == sample), "no `{sample}` in {text}");
        }
        Ok(text.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join("\n"))
    })?;

    let served = metric_names(&served);
    for name in ["quire-rules.yml", "quire-dashboard.json"] {
        let text = std::fs::read_to_string(file(name))?;
        let used = metric_names(&text);
        let missing: Vec<_> = used.difference(&served).collect();
        ensure!(used.len() >= 10 && missing.is_empty(), "{name} uses {missing:?}, which no program serves");
    }
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn fleet_dashboard_invents_no_pages_for_a_zero_meter_or_a_split_device() -> Result<()> {
    let promtool = Path::new("/usr/bin/promtool");
    if !promtool.exists() {
        skip(Need::Tool, "promtool is not installed");
        return Ok(());
    }

    let text = std::fs::read_to_string(file("quire-fleet-dashboard.json"))?;
    ensure!(!text.contains("quire_device_meter_total"), "chart pages from quire_device_usage_total");

    let dashboard: Value = serde_json::from_str(&text)?;
    let panels = dashboard["panels"].as_array().context("no panels")?;
    let panel = panels.iter().find(|panel| panel["title"] == "Pages in the last day").context("no panel")?;
    let query = panel["targets"][0]["expr"].as_str().context("no query")?;
    let query = query.replace("$site", ".*").replace("$location", ".*");

    let series = [
        ("quire_device_info{device='zero'}", "1x24"),
        ("quire_device_meter_total{device='zero',meter='total'}", "500000x11 0 500010x11"),
        ("quire_device_usage_total{device='zero',meter='total'}", "0x12 10x11"),
        ("quire_device_info{device='split'}", "1x24"),
        ("quire_device_usage_total{device='split',meter='total'}", "9000x12 7000x11"),
    ];
    let series = series.map(|(name, values)| json!({"series": name, "values": values}));
    let check = json!({"expr": query, "eval_time": "24h", "exp_samples": [{"labels": "{}", "value": 10}]});
    let test = json!({"interval": "1h", "input_series": series, "promql_expr_test": [check]});

    let tests = tempfile::NamedTempFile::new()?;
    std::fs::write(&tests, json!({"tests": [test]}).to_string())?;
    run(promtool, &["test", "rules", &tests.path().to_string_lossy()], PROMTOOL_TIMEOUT)?.ok().map(drop)
}
