//! Chooses which of the servers on one PostgreSQL database makes a day's backup: the first that asks, or another if
//! that one fails.

use std::time::Duration;

use jiff::civil::Date;

use crate::authority::write_private;
use crate::database::{DatabaseKind, int};
use crate::store::AdminStore;
use crate::{clock, secret};

/// A file in the data directory with the random name by which a server recognises its own turn after a restart.
const SERVER_NAME_FILE: &str = "server-name";
/// How long a server that has stopped or is frozen keeps the turn.
const LEASE_MS: i64 = 10 * 60_000;
const RENEW_INTERVAL: Duration = Duration::from_secs(60);

fn server_name(store: &AdminStore) -> anyhow::Result<String> {
    let path = store.dir.join(SERVER_NAME_FILE);
    if !path.exists() {
        write_private(&path, &secret::random_word(16).map_err(|error| anyhow::anyhow!("{error}"))?)?;
    }

    Ok(std::fs::read_to_string(path)?)
}

/// Takes or renews the turn of `day` until `until_ms`. Returns false if another server has it.
async fn take_turn(store: &AdminStore, day: Date, until_ms: i64) -> anyhow::Result<bool> {
    let take = sqlx::query(
        "UPDATE daily_backup SET day = $1, server = $2, until_ms = $3 WHERE day <> $1 OR server = $2 OR until_ms < $4",
    );
    let take = take.bind(day.to_string()).bind(server_name(store)?).bind(until_ms).bind(int(clock::now().0)?);

    Ok(store.execute(take).await?.rows_affected() > 0)
}

/// Runs `back_up`, unless another server makes or has made the backup of that day.
pub(super) async fn back_up_in_turn(
    store: &AdminStore,
    day: Date,
    back_up: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    if store.kind == DatabaseKind::Sqlite {
        return back_up.await;
    }
    let lease_end = || clock::now().0.cast_signed() + LEASE_MS;
    if !take_turn(store, day, lease_end()).await? {
        return Ok(());
    }

    let renewing = async {
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            // If the renewal fails, at worst two servers make the backup.
            drop(take_turn(store, day, lease_end()).await);
        }
    };
    let result = tokio::select! {
        result = back_up => result,
        never = renewing => never,
    };

    take_turn(store, day, if result.is_ok() { i64::MAX } else { 0 }).await?;
    result?;
    store.execute(sqlx::query("UPDATE daily_backup SET written_ms = $1").bind(int(clock::now().0)?)).await?;
    Ok(())
}

/// When any server last completed a daily backup; `None` on SQLite, and before the first.
pub(super) async fn last_written(store: &AdminStore) -> Result<Option<Duration>, sqlx::Error> {
    if store.kind == DatabaseKind::Sqlite {
        return Ok(None);
    }

    let written = sqlx::query_scalar("SELECT written_ms FROM daily_backup WHERE written_ms > 0");
    let written_ms: Option<i64> = written.fetch_optional(&store.read).await?;
    Ok(written_ms.map(|at_ms| Duration::from_millis(at_ms.cast_unsigned())))
}
