//! The data of the scope test: two customers that each have one of everything.
//!
//! Every name and text of the other customer contains [`MARKER`], so a leak is found by a search in the response.

use prost::Message as _;
use quire_admin::billing::bills::finalize_month;
use quire_admin::jobs::{JobKind, add_job};
use quire_admin::store::accounts::AdminRole;
use quire_admin::supplies::refresh_supplies;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Facts, Reading};
use quire_proto::store::{AlertNews, OutboxEntry, ReadingRow};
use quire_proto::upstream::{BundlePart, from_site, to_site};
use ring::digest::{SHA256, digest};

use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, MockSiteCluster, MockSiteLink, entry, now, reading, received};

pub(super) const MARKER: &str = "zebra";
pub(super) const EPOCH: u64 = 5;

/// Placeholders and their values.
pub(super) type ProbeNames = Vec<(&'static str, String)>;

pub(super) struct ScopeWorld {
    pub(super) dir: tempfile::TempDir,
    pub(super) admin: AdminFixture,
    pub(super) anonymous: ConsoleClient,
    /// An admin token for all customers.
    pub(super) root_token: String,
    pub(super) ours: ProbeNames,
    pub(super) theirs: ProbeNames,
    /// The link of our site, and then that of theirs.
    pub(super) links: Vec<MockSiteLink>,
}

impl ScopeWorld {
    pub(super) async fn new() -> ScopeWorld {
        let dir = tempfile::tempdir().unwrap();
        let admin = AdminFixture::start(dir.path()).await;
        let root_token = admin.add_token("zebra-keeper", AdminRole::Admin, &[]).await;
        let anonymous = ConsoleClient::new(&admin);
        let mut world = ScopeWorld {
            dir,
            admin,
            anonymous,
            root_token,
            ours: Vec::new(),
            theirs: Vec::new(),
            links: Vec::new(),
        };
        for customer in ["Ours", "Zebra"] {
            world.admin.store.add_customer(customer, now()).await.unwrap();
        }

        // The other customer once had a site with our site's name, and listings by name include revoked sites.
        world.add_site("Zebra", "ours-site", 1).await;
        world.root().expect(200, "POST /api/v1/sites/ours-site/revoke", "").await;
        world.links.clear();

        world.ours = world.populate("Ours", 2).await;
        world.theirs = world.populate("Zebra", 3).await;
        world.admin.add_user("zebra-and-ours@example.com", AdminRole::Viewer, &["Ours", "Zebra"]).await;

        refresh_supplies(&world.admin.store, now()).await.unwrap();
        let later = Millis(now().0 + 45 * 86_400_000);
        for _ in 0..4 {
            finalize_month(&world.admin.store, later).await.unwrap();
        }
        world
    }

    pub(super) fn root(&self) -> ConsoleClient {
        self.anonymous.with_token(&self.root_token)
    }

    /// Enrols a site with a device, an alert and a bundle, and returns the bundle's id.
    async fn add_site(&mut self, customer: &str, site: &str, cluster_id: u8) -> String {
        let admin = &self.admin;
        let word = customer.to_lowercase();
        let body = format!(r#"{{"site": "{site}", "customer": "{customer}"}}"#);
        let added = self.root().expect(201, "POST /api/v1/sites", &body).await;
        let mut cluster = MockSiteCluster::new(cluster_id, 1);
        cluster.enroll(admin, added["code"].as_str().unwrap()).await;
        let (mut link, _) = cluster.welcomed(admin.listen, 1, EPOCH).await;

        let key = admin.store.site_key(site).await.unwrap().unwrap();
        let bundle = add_job(&admin.store, key, &JobKind::Bundle, now()).await.unwrap();
        assert!(matches!(link.next().await, Some(to_site::What::Job(_))));
        let part = BundlePart {
            job: bundle.clone(),
            offset: 0,
            data: word.clone().into_bytes().into(),
            sha256: digest(&SHA256, word.as_bytes()).as_ref().to_vec().into(),
        };
        link.send(EPOCH, from_site::What::Bundle(part)).await;

        let mut read = OutboxEntry::decode(&entry(1)[..]).unwrap();
        let facts = Facts {
            model: Some(format!("{word} laser")),
            serial: Some(format!("{word}-1")),
            ..Facts::default()
        };
        let row = read.row.as_mut().unwrap();
        row.device = format!("{word}-device");
        row.reading = convert::encode(&Reading { facts: facts.into(), ..reading(1) });

        let alert = AlertNews {
            id: format!("{word}-alert"),
            rule: word.clone(),
            what: word,
            open: true,
            ..AlertNews::default()
        };
        let raised = OutboxEntry { seq: 2, alert: Some(alert), ..OutboxEntry::default() };

        // A month becomes final only if something was read in it.
        let row =
            read.row.clone().map(|row| ReadingRow { id: format!("{}0", row.id), at_ms: now().0, ..row });
        let read_today = OutboxEntry { seq: 3, row, ..read.clone() };
        let batch = [read, raised, read_today].map(|entry| entry.encode_to_vec());
        assert_eq!(received(link.batch(EPOCH, 1, batch.into()).await), 3);
        self.links.push(link);
        bundle
    }

    async fn populate(&mut self, customer: &str, cluster_id: u8) -> ProbeNames {
        let word = customer.to_lowercase();
        let site = format!("{word}-site");
        let email = format!("{word}@example.com");
        let bundle = self.add_site(customer, &site, cluster_id).await;

        // A job of a site that never connects stays as it is, and can be cancelled.
        let body = format!(r#"{{"site": "{word}-new", "customer": "{customer}"}}"#);
        self.root().expect(201, "POST /api/v1/sites", &body).await;
        let key = self.admin.store.site_key(&format!("{word}-new")).await.unwrap().unwrap();
        let job = add_job(&self.admin.store, key, &JobKind::Read(format!("{word}-1")), now()).await.unwrap();

        self.admin.add_user(&email, AdminRole::Admin, &[customer]).await;
        self.anonymous.log_in(&email).await;
        let sessions = self.root().expect(200, &format!("GET /api/v1/users/{email}/sessions"), "").await;
        let token = self.admin.add_token(&word, AdminRole::Viewer, &[customer]).await;

        let body =
            format!(r#"{{"name": "{word}", "customer": "{customer}", "columns": [{{"column": "site"}}]}}"#);
        let layout = self.root().expect(201, "POST /api/v1/layouts", &body).await;
        // Its bills stay in the queue, because there is no mail relay.
        let body = format!(
            r#"{{"name": "{word}", "mail": ["{email}"], "customers": ["{customer}"], "sends": "bills"}}"#
        );
        let destination = self.root().expect(201, "POST /api/v1/destinations", &body).await;
        let notes = format!("POST /api/v1/sites/{site}/devices/{word}-device/notes");
        let note = self.root().expect(201, &notes, &format!(r#"{{"text": "New {word} fuser"}}"#)).await;

        vec![
            ("{note}", note["id"].as_str().unwrap().to_owned()),
            ("{layout}", layout["id"].as_str().unwrap().to_owned()),
            ("{destination}", destination["id"].as_str().unwrap().to_owned()),
            ("{site}", site),
            ("{customer}", customer.to_owned()),
            ("{device}", format!("{word}-device")),
            ("{job}", job),
            ("{alert}", format!("{word}-alert")),
            ("{bundle}", bundle),
            ("{email}", email),
            ("{session}", sessions[0]["id"].as_str().unwrap().to_owned()),
            ("{token}", token.split('_').nth(1).unwrap().to_owned()),
        ]
    }
}
