//! Tests of a site of release 0.7.0 in the middle of the search of a /8, with a learned profile and divided pages.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{DEVICES, FixtureSite, Listing, READINGS, USAGE, V14, compare_rows, restore_into_both_databases};

/// Shortly after the last entry in the folder `search`.
const TIME: &str = "2027-01-01T23:16:20Z";

const PROFILES: Listing =
    Listing { command: &["script", "list"], id: &["name"], live: &["node", "runs", "failures"] };

#[test]
#[ignore = "full tier"]
fn search_of_a_slash_8_and_a_learned_profile_open_and_restore_without_loss() -> Result<()> {
    let Some(site) = unpack()? else { return Ok(()) };
    let restore = ["restore", &site.fixture("search/backup"), "--name", "r1", "--listen", "127.0.0.1:7449"];
    site.run("quire", "restored", &restore)?.ok()?;

    ["search/n1", "restored"].into_iter().try_for_each(|data| compare_node(&site, data).context(data))
}

#[test]
#[ignore = "full tier"]
fn divided_pages_open_and_restore_into_both_databases() -> Result<()> {
    let compare_usage = |site: &FixtureSite, data: &str| {
        let _server = site.start_admin(data)?;
        let rows = site.rows("quire-admin", data, &["usage", "--month", "2027-01"])?;
        compare_rows(&USAGE, &site.fixture("search/usage.json"), &rows)
    };

    let Some(site) = unpack()? else { return Ok(()) };
    compare_usage(&site, "search/admin")?;
    drop(site);

    restore_into_both_databases(V14, TIME, "search/admin-backup", compare_usage)
}

fn unpack() -> Result<Option<FixtureSite>> {
    let Some(mut site) = FixtureSite::unpack(V14)? else { return Ok(None) };
    site.set_time(TIME)?;
    site.extract("search/data.tar.gz", "search")?;
    Ok(Some(site))
}

fn compare_node(site: &FixtureSite, data: &str) -> Result<()> {
    let _node = site.start("quire", data, &["node", "--console", "127.0.0.1:7489"])?;
    site.await_quorum(data)?;

    for (listing, name) in [(DEVICES, "devices"), (READINGS, "readings"), (PROFILES, "profiles")] {
        let mut rows = site.rows("quire", data, listing.command)?;
        rows.retain(|row| row["origin"] != "built-in");
        compare_rows(&listing, &site.fixture(&format!("search/{name}.json")), &rows)?;
    }

    let old: Value = serde_json::from_str(&fs::read_to_string(site.fixture("search/status.json"))?)?;
    let new = site.rows("quire", data, &["status"])?.remove(0);
    ensure!(new["units"] == old["units"] && new["sweeps"]["units"] != 0, "was {old}\nis {new}");
    ensure!(addresses_left(&new)? <= addresses_left(&old)?, "was {old}\nis {new}");
    Ok(())
}

/// A range that finishes leaves both sums, so `done` alone can fall while the search advances.
fn addresses_left(status: &Value) -> Result<u64> {
    let sum = |key: &str| status["sweeps"][key].as_u64().context("no search is under way");
    Ok(sum("addresses")? - sum("done")?)
}
