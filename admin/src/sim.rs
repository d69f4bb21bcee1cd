//! Test API: a site's stream without certificates, sockets or the wall clock.
//!
//! `tests/tests/bills` and the demo use it to simulate months of a site. The server does not use it.

use anyhow::Context as _;
use bytes::Bytes;
use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use quire_proto::store::DeviceNews;
use quire_proto::upstream::{CheckIn, Hello};
use sqlx::Any;
use sqlx::any::AnyArguments;
use sqlx::query::Query;

use crate::billing::prices::plans::{NewPricePlan, save_plan};
use crate::billing::prices::terms::{PagePrices, PlanTerms};
use crate::intake::{admit, apply_news, check_in, store_batch};
pub use crate::link::{LOG_CONFLICTS, LOG_DUPLICATES};
use crate::model::{LinkError, SiteState};
use crate::secret;
use crate::sites::enrolment::SiteRegistration;
use crate::sites::{add_site_to, register};
use crate::store::AdminStore;
use crate::store::links::AdmittedLink;
use crate::store::sites::{AuthorizedSite, lock_site};

/// The same store, with months that begin at midnight in `zone`.
pub fn with_time_zone(mut store: AdminStore, zone: TimeZone) -> AdminStore {
    store.override_zone(Some(zone));
    store
}

/// Renames the customer that a new database has.
///
/// # Errors
/// When it was renamed before, or the store fails.
pub async fn rename_default_customer(store: &AdminStore, name: &str) -> anyhow::Result<()> {
    Ok(store.rename_customer("Default", name).await.map(drop)?)
}

/// Gives a customer a price plan in euros from `since` on, with a base fee for each machine.
///
/// # Errors
/// When a price is no number, the customer is not known, or the store fails.
pub async fn add_price_plan(
    store: &AdminStore,
    customer: &str,
    since: Millis,
    [base_fee, mono, color]: [&str; 3],
) -> anyhow::Result<()> {
    let terms = PlanTerms {
        currency: "EUR".to_owned(),
        base_fee: base_fee.parse().map_err(anyhow::Error::msg)?,
        shared: false,
        mono: PagePrices::parse("0", mono)?,
        color: PagePrices::parse("0", color)?,
    };
    let first_day = since.rfc3339().get(..10).map(str::to_owned);
    let plan = NewPricePlan {
        customer: customer.to_owned(),
        machine: None,
        first_day,
        last_day: None,
        terms,
        preview: false,
    };

    Ok(save_plan(store, &plan, since).await.map(drop)?)
}

/// A cluster that is enrolled as a site.
#[derive(Clone, Debug)]
pub struct EnrolledSite {
    store: AdminStore,
    site: AuthorizedSite,
}

impl EnrolledSite {
    /// Adds a site of this name and binds it to a cluster, as the site's one-time code does.
    ///
    /// # Errors
    /// When the name is in use, the cluster is enrolled already, or the store fails.
    pub async fn new(
        store: &AdminStore,
        name: &str,
        cluster_id: &[u8],
        now: Millis,
    ) -> anyhow::Result<EnrolledSite> {
        EnrolledSite::of_customer(store, None, name, cluster_id, now).await
    }

    /// Like [`Self::new`], for any customer.
    pub async fn of_customer(
        store: &AdminStore,
        customer: Option<&str>,
        name: &str,
        cluster_id: &[u8],
        now: Millis,
    ) -> anyhow::Result<EnrolledSite> {
        let code = match store.site(name, now).await {
            // An import has already added the site.
            Ok(site) if site.state == SiteState::Waiting => {
                crate::sites::renew_site_code(store, name, now).await?.code
            }
            _ => add_site_to(store, name, customer, now).await?.code,
        };

        let registration = SiteRegistration {
            code: &code,
            cluster_id,
            cluster_name: name,
            request_sha256: &secret::sha256(code.as_bytes()),
            nodes: &[],
        };

        let (id, _) = register(store, &registration, now).await?;
        let site = store.authorized_site(&id).await?.context("find the site that was just enrolled")?;
        Ok(EnrolledSite { store: store.clone(), site })
    }

    /// Hands the site, with its history and its bills, over to a real cluster. `enroll` enrols that cluster with a new
    /// code.
    pub async fn hand_over(self, enroll: impl FnOnce() -> anyhow::Result<()>) -> anyhow::Result<()> {
        let store = &self.store;
        let key = self.site.key;
        store.execute(sqlx::query("UPDATE sites SET cluster_id = NULL WHERE key = $1").bind(key)).await?;
        enroll()?;

        // The real cluster has the same devices.
        for statement in [
            "UPDATE devices SET replaced_at_ms = 0, expired_at_ms = CASE WHEN expired_at_ms = replaced_at_ms THEN 0 ELSE expired_at_ms END
             WHERE site = $1",
            "UPDATE sites SET devices_from_ms = 0, device_count = (SELECT count(*) FROM devices WHERE site = $1 AND expired_at_ms = 0)
             WHERE key = $1",
        ] {
            store.execute(sqlx::query(statement).bind(key)).await?;
        }
        Ok(())
    }

    /// Each device that shares its address with another, and that other one.
    pub async fn devices_at_one_address(&self) -> anyhow::Result<Vec<(String, String)>> {
        let query = sqlx::query_as(
            "SELECT d.id, o.id FROM devices d JOIN devices o ON o.site = d.site AND o.address = d.address AND o.id <> d.id
             WHERE d.site = $1",
        );
        Ok(query.bind(self.site.key).fetch_all(&self.store.read).await?)
    }

    /// Applies an update of a device beside the site's stream, which a real cluster may hold.
    pub async fn update_device(&self, news: &DeviceNews, now: Millis) -> anyhow::Result<()> {
        let mut tx = self.store.begin().await?;
        lock_site(&mut tx, self.site.key).await?;

        // An update moves only the readings of the site's present cluster.
        for face in &news.faces {
            let adopt = sqlx::query(
                "UPDATE reading_origins SET cluster_id = (SELECT cluster_id FROM sites WHERE key = $1), hash = NULL
                 WHERE site = $1 AND face = $2 AND cluster_id <> (SELECT cluster_id FROM sites WHERE key = $1)",
            );
            adopt.bind(self.site.key).bind(face).execute(&mut *tx).await?;
        }
        let applied = apply_news(&mut tx, self.site.key, news, now).await?;

        let count = sqlx::query("UPDATE sites SET device_count = device_count + $1 WHERE key = $2");
        count.bind(applied.listed).bind(self.site.key).execute(&mut *tx).await?;
        Ok(tx.commit().await?)
    }

    /// Opens the stream of the leader `node`, whose claim has this `epoch`, and ends the previous stream.
    /// `outbox_base` is the number at which the outbox began after the last recovery. Also returns the number of the
    /// last entry that the Web Admin has, or 0.
    ///
    /// # Errors
    /// When a higher claim was accepted before, the site was revoked, or the store fails.
    pub async fn open(
        &self,
        (node, epoch): (u64, u64),
        outbox_base: u64,
        now: Millis,
    ) -> Result<(SiteStream, u64), LinkError> {
        let node_name = format!("n{node}");
        let hello = Hello { node, node_name, outbox_base, mode: "service".to_owned(), ..Hello::default() };
        self.open_with(&hello, epoch, now).await
    }

    /// Like [`Self::open`], with any `Hello`.
    pub async fn open_with(
        &self,
        hello: &Hello,
        epoch: u64,
        now: Millis,
    ) -> Result<(SiteStream, u64), LinkError> {
        let resume = hello.resume.clone().unwrap_or_default();
        let (link, welcome) = admit(&self.store, &self.site, hello, &resume, epoch, now).await?;
        Ok((SiteStream { store: self.store.clone(), link }, welcome.through))
    }
}

/// One admitted stream of an [`EnrolledSite`].
#[derive(Clone, Debug)]
pub struct SiteStream {
    store: AdminStore,
    link: AdmittedLink,
}

impl SiteStream {
    /// Stores a batch that arrives at `now`. Returns the outbox number that is acknowledged.
    ///
    /// # Errors
    /// When another stream has replaced this one, the batch is malformed, or the store fails.
    pub async fn store_batch(
        &self,
        first_seq: u64,
        entries: &[Bytes],
        now: Millis,
    ) -> Result<u64, LinkError> {
        Ok(store_batch(&self.store, self.link, first_seq, entries, now).await?.through)
    }

    /// Checks in at the time given in `last`, and ends the stream.
    ///
    /// # Errors
    /// When another stream has replaced this one, or the store fails.
    pub async fn close(self, last: &CheckIn) -> Result<(), LinkError> {
        check_in(&self.store, self.link, last, Millis(last.at_ms)).await?;
        Ok(self.store.remove_link(self.link).await?)
    }
}

/// Imports customers, sites, machines and opening meters at a given time.
///
/// # Errors
/// When the file cannot be read, or the store fails.
pub async fn import_file(
    store: &AdminStore,
    file: &[u8],
    now: Millis,
) -> anyhow::Result<crate::import::FleetImport> {
    let sheet = crate::import::read_fleet(file, &Default::default())
        .map_err(|refusal| anyhow::anyhow!(refusal.why))?;
    Ok(crate::import::import_fleet(store, sheet, None, true, now).await?)
}

/// Stores the sums of recent periods, as a server does every minute.
pub async fn store_sums(store: &AdminStore, now: Millis) -> anyhow::Result<()> {
    Ok(crate::billing::bills::store_recent_sums(store, now).await?)
}

/// A store whose reports see the database as it is now, without first matching new devices to machines.
pub async fn snapshot(store: &AdminStore) -> anyhow::Result<AdminStore> {
    Ok(store.with_snapshot(store.report_permit().await?).await?)
}

/// Queues the meter feeds that are due, as a server does.
pub async fn schedule_feeds(store: &AdminStore, now: Millis) -> anyhow::Result<()> {
    Ok(crate::delivery::feed::schedule_feeds(store, now.0.cast_signed()).await?)
}

/// Stores one empty reading for each `site` and `device` of a query. Its face is the device's id.
pub async fn insert_empty_readings(store: &AdminStore, devices: &str) -> anyhow::Result<()> {
    let insert = format!(
        "INSERT INTO former_readings (cluster_id, id, site, seq, device, unit, address, at_ms, node, epoch, late, reading,
             received_at_ms, face, tally)
         SELECT s.cluster_id, d.device, d.site, 1, d.device, '', '', 1, 1, 1, 0, x'', 1, d.device, x'0801'
         FROM ({devices}) d JOIN sites s ON s.key = d.site"
    );
    store.execute(sqlx::query(sqlx::AssertSqlSafe(insert))).await?;
    Ok(store.move_former_readings().await?)
}

/// Runs a statement that no feature has, to prepare a test.
pub async fn execute(store: &AdminStore, statement: Query<'static, Any, AnyArguments>) -> anyhow::Result<()> {
    store.execute(statement).await?;
    Ok(())
}
