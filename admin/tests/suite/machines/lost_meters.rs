//! Tests of the finding for a machine that is read without a billed meter.

use quire_admin::billing::checks::{CheckAcceptance, CheckKind, CheckLine, accept_check, billing_checks};
use quire_proto::reading::Via;

use super::*;

fn reading(total: Option<u64>, color: Option<u64>) -> Reading {
    let mono = color.map(|color| total.unwrap_or(1_000) - color);
    Reading { counters: Counters { total, mono, color, ..Counters::default() }, ..Reading::default() }
}

async fn lost(world: &BillingFixture, now: &str) -> Vec<CheckLine> {
    let mut lines = billing_checks(&world.store, None, None, at(now)).await.unwrap();
    lines.retain(|line| line.kind == CheckKind::Lost);
    lines
}

#[apply(test_on_both)]
async fn meter_that_readings_lack_for_three_days_is_a_finding_until_it_returns() {
    let mut world = BillingFixture::new().await;
    world.send_reading("2023-12-08", "d", &reading(Some(1_000), Some(400))).await;
    world.send_reading("2023-12-10", "d", &reading(Some(1_100), None)).await;
    assert!(lost(&world, "2023-12-14").await.is_empty(), "the web server may have slept");

    world.send_reading("2023-12-12", "d", &reading(Some(1_200), None)).await;
    let [line] = &lost(&world, "2023-12-14").await[..] else { panic!("not one finding") };
    assert!(line.what.contains("monochrome and colour meters were last read on 8 Dec 2023"), "{line:?}");

    world.send_reading("2023-12-15", "d", &reading(Some(1_300), Some(500))).await;
    assert!(lost(&world, "2023-12-16").await.is_empty());
}

#[apply(test_on_both)]
async fn lost_total_is_a_finding_on_every_bill_and_a_lost_split_on_the_first() {
    let mut world = BillingFixture::new().await;
    for device in ["split", "total"] {
        world.send_reading("2023-12-08", device, &reading(Some(1_000), Some(400))).await;
    }
    world.send_reading("2023-12-30", "split", &reading(Some(1_200), None)).await;
    world.send_reading("2023-12-30", "total", &reading(None, None)).await;

    let acceptance = CheckAcceptance {
        site: "acme".into(),
        device: "total".into(),
        kind: CheckKind::Lost,
        undo: false,
        payer: None,
    };
    accept_check(&world.store, &acceptance).await.unwrap();
    let lines = lost(&world, "2024-01-02").await;
    let states = Vec::from_iter(lines.iter().map(|line| (line.device.as_str(), line.accepted_by.is_some())));
    assert_eq!(states, [("split", false), ("total", true)]);

    while world.end_month("2024-01-05").await {}
    let [line] = &lost(&world, "2024-01-20").await[..] else { panic!("not one finding") };
    assert!(line.accepted_by.is_none() && line.what.contains("its total was last read"), "{line:?}");
}

#[apply(test_on_both)]
async fn printer_without_a_meter_on_its_cable_is_a_finding_until_one_is_typed() {
    let mut world = BillingFixture::new().await;
    let by = |via: Via, total: Option<u64>| Reading { via: vec![via], ..reading(total, None) };
    world.send_reading("2023-12-08", "cable", &by(Via::Usb, None)).await;
    world.send_reading("2023-12-08", "metered", &by(Via::Usb, Some(1_000))).await;
    world.send_reading("2023-12-08", "network", &by(Via::Ipp, None)).await;

    let [line] = &lost(&world, "2023-12-09").await[..] else { panic!("not one finding") };
    assert!(line.device == "cable" && line.what.contains("gives no meter over it"), "{line:?}");

    world.type_total("2023-12-10", "cable", "2023-12-09", 700).await.unwrap();
    assert!(lost(&world, "2023-12-11").await.is_empty());
    assert_eq!(lost(&world, "2023-12-28").await.len(), 1, "the typed meter is too old for the bill");
}
