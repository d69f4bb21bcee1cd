//! Tests of the monthly mail's text, and of its delivery from a one-node cluster.

use prost::Message as _;
use quire_cluster::test_support::init;
use quire_coordinator::store::rows::DAY_MS;
use quire_coordinator::store::tables::{MemoryTables, Table};
use quire_proto::convert;
use quire_proto::reading::Reading;
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, Meter, MonthPages, Observation, Record};
use quire_test_support::smtp::SmtpMock;

use super::*;

fn reading(model: &str) -> Reading {
    let mut reading = Reading::default();
    reading.facts.model = Some(model.to_owned());
    reading
}

#[test]
fn monthly_mail_has_pages_new_and_lost_printers_and_no_names_when_masked() {
    let ms = |day: &str| format!("{day}T12:00:00Z").parse::<Millis>().unwrap().0;
    let mut tables = MemoryTables::default();
    for (model, first_seen, last_read, misses, total) in [
        ("Busy", "2026-01-05", "2027-01-01", 0, 900),
        ("Unused", "2026-01-05", "2027-01-01", 0, 0),
        ("Fresh\nBcc", "2026-12-20", "2027-01-01", 0, 40),
        ("Gone", "2026-01-05", "2026-12-10", 9, 10),
        ("Asleep", "2026-01-05", "2026-12-30", 9, 5),
        ("Long gone", "2026-01-05", "2026-10-10", 9, 0),
        ("Too new", "2027-01-01", "2027-01-01", 0, 0),
    ] {
        let pages = MonthPages { month: 202_612, total, mono: total / 5, color: total / 5 * 4 };
        let row = DeviceRow {
            address: "10.1.0.5:161".to_owned(),
            reading: convert::encode(&reading(model)),
            first_seen_ms: ms(first_seen),
            metered_at_ms: ms(last_read),
            misses,
            meters: vec![Meter { field: "total".to_owned(), at_ms: ms(last_read), ..Meter::default() }],
            months: Vec::from_iter((total > 0).then_some(pages)),
            ..DeviceRow::default()
        };
        tables.change(|tables| tables.put(Table::Devices, model.as_bytes(), &row));
    }
    let report = |is_masked| MonthReport::read(&tables, &Settings::default(), 202_612, is_masked).unwrap();

    assert_eq!(report(false).subject("acme"), "[Quire acme] Dec 2026: 955 pages, 1 new printer, 1 lost");
    let text = report(false).text("http://quire");
    for line in [
        "955 pages on 4 of 5 printers\n  191 monochrome, 764 colour\n",
        "New printers: 1\n  Fresh",
        "Lost printers: 1\n  Gone, 10.1.0.5: not answering\n",
        "1 printer printed nothing: http://quire/devices?sort=last_month\n",
    ] {
        assert!(text.contains(line), "{line} is not in {text}");
    }
    assert!(!text.contains("\nBcc"), "{text}");

    let masked = report(true).text("http://quire");
    assert!(masked.contains("Lost printers: 1\n"), "{masked}");
    assert!(["Gone", "10.1.", "http"].iter().all(|text| !masked.contains(text)), "{masked}");
}

#[tokio::test(flavor = "multi_thread")]
async fn monthly_mail_is_retried_and_a_new_leader_does_not_repeat_it() {
    quire_proto::tls::install_provider();
    let dir = tempfile::TempDir::new().unwrap();
    let cluster = init(&dir, "n1").await;
    let smtp = SmtpMock::start("127.0.0.1:0").unwrap();
    let configure = async |mail: &str| {
        let text = format!(
            "[[recipient]]\nname = 'Desk'\nnotify = ['mailto:desk@example.org']\n\
             [[recipient]]\nname = 'Boss'\nnotify = ['mailto:boss@example.org']\nmonthly_mail = 'only'\n{mail}"
        );
        let (settings, _) = cluster.seal_settings(&text, "test").unwrap();
        cluster.propose(Kind::PutSettings(settings), Duration::from_secs(20)).await.unwrap();
    };
    let send_as_new_leader =
        async |now: Millis| MonthlyMailer::new(cluster.clone(), String::new()).send_due(now).await.unwrap();

    let now = clock::now();
    let observation = Observation {
        seq: 1,
        unit: "any:127.0.0.5/32".to_owned(),
        address: "127.0.0.5:161".to_owned(),
        at_ms: now.0,
        local: true,
        what: Some(What::Reading(convert::encode(&reading("Laser")))),
        ..Observation::default()
    };
    let record = Record { node: 1, observations: vec![observation.encode_to_vec().into()] };
    cluster.propose(Kind::Record(record), Duration::from_secs(20)).await.unwrap();
    assert_eq!(rows::meta(&cluster.view()).unwrap().devices, 1);
    let next_month = Millis(now.0 + 32 * DAY_MS);

    configure("").await;
    send_as_new_leader(now).await;
    assert!(results(&cluster.view()).unwrap().is_empty(), "the site had no printers last month");
    send_as_new_leader(next_month).await;
    assert_eq!(results(&cluster.view()).unwrap()[0].failed, "the settings have no [mail]");

    let relay =
        format!("[mail]\nrelay = 'smtp+insecure://127.0.0.1:{}'\nfrom = 'quire@example.org'\n", smtp.port);
    configure(&relay).await;
    for _ in 0..2 {
        send_as_new_leader(next_month).await;
    }
    let recipients = || Vec::from_iter(smtp.mails().into_iter().flat_map(|mail| mail.recipients));
    assert_eq!(recipients(), ["boss@example.org"]);

    send_as_new_leader(Millis(next_month.0 + 32 * DAY_MS)).await;
    assert_eq!(recipients().len(), 2);
    cluster.shutdown().await;
}
