//! The SQL statements that a single reading costs, counted in PostgreSQL's log.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use quire_test_support::Postgres;
use sqlx::{Connection as _, Executor as _, PgConnection};

use super::server::AdminProcess;
use super::site::{BatchForm, HourlyFleet, SimulatedSite};
use crate::bench::{BenchRow, goal_at_most, median};

const DEVICES: u32 = 100;
const LOG_ALL_SQL: &str = "DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET log_statement = %L', current_database(), 'all'); END $$";

pub(super) async fn row(postgres: &Postgres) -> Result<BenchRow> {
    let (admin, ()) = AdminProcess::start_on(Some(postgres), async |_, url| {
        PgConnection::connect(url.context("no URL")?).await?.execute(LOG_ALL_SQL).await?;
        Ok(())
    })
    .await?;

    let mut fleet = HourlyFleet::new(0, DEVICES, 2);
    let mut site = SimulatedSite::start(&admin, &fleet, admin.listen).await?;
    site.deliver(fleet.next_hour(DEVICES as usize, BatchForm::Whole)?).await?;

    let before = postgres.log()?.len();
    site.deliver(fleet.next_hour(1, BatchForm::Delta)?).await?;
    let counts = count_intake_statements(&postgres.log()?[before..]);
    admin.finish()?;
    ensure!(
        counts.len() == DEVICES as usize,
        "the log has {} transactions for {DEVICES} readings",
        counts.len()
    );

    let count = median(counts);
    let row = BenchRow::new(
        "statements for a single reading",
        "",
        format!("{count:.0}"),
        "its transaction, with BEGIN and COMMIT",
    );
    Ok(row.against(goal_at_most(count, 8.0, "")))
}

/// The number of statements of each transaction that stores readings.
fn count_intake_statements(log: &str) -> Vec<f64> {
    let mut open: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    let mut counts = Vec::new();

    let lines = log.lines().filter_map(|line| line.split_once('[')?.1.split_once("] LOG:"));
    for (session, statement) in lines {
        let statements = open.entry(session).or_default();
        if statement.contains(": BEGIN") {
            statements.clear();
        }
        statements.push(statement);

        if statement.ends_with(": COMMIT") && statements.iter().any(|sql| sql.contains("INTO readings")) {
            counts.push(statements.len() as f64);
        }
    }
    counts
}
