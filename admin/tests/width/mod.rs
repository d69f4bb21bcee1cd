//! Layout test in a real browser: long texts push no number out of view, and a model's name is shown in full.

use std::path::Path;
use std::process::Command;

use prost::Message as _;
use quire_proto::convert;
use quire_proto::reading::{Facts, Reading};
use quire_proto::store::OutboxEntry;
use quire_test_support::{Need, skip};

use crate::site::{AdminFixture, MockSiteCluster, entry, received};

/// A page whose script checks the layout of the pages in its frames, and lists the problems in its title.
const MEASURE: &str = "<!doctype html><meta charset=utf-8><title></title><script>
onload = () => {
    const wrong = [];
    for (const frame of document.querySelectorAll('iframe')) {
        const page = frame.contentDocument;
        const check = (fine, what) => fine || wrong.push(`${frame.name}: ${what}`);
        const table = page.querySelector('.scroll');
        check(frame.clientWidth < 1000 || table.scrollWidth <= table.clientWidth, 'a column is out of sight');
        const number = page.querySelector('td.number').getBoundingClientRect();
        check(number.right <= frame.clientWidth, 'no number is in sight');
        const models = [...page.querySelectorAll('.clip')].filter(text => text.title === 'HP LaserJet M605');
        check(models.every(text => text.scrollHeight <= text.clientHeight + 2), 'a model is cut off');
    }
    document.title = wrong.join(', ') || 'fine';
};
</script>";

/// A reading of a device with long texts.
fn wordy(seq: u64) -> Vec<u8> {
    let mut entry = OutboxEntry::decode(&entry(seq)[..]).unwrap();
    let words = Some("beside the copier ".repeat(6));
    let word = Some("X1234567890".repeat(6));
    let facts =
        Facts { model: words.clone(), location: words, name: word.clone(), serial: word, ..Facts::default() };
    let reading = Reading { facts: facts.into(), ..crate::site::reading(seq) };
    entry.row.as_mut().unwrap().reading = convert::encode(&reading);
    entry.encode_to_vec()
}

/// The title of a page after its scripts have run.
fn title(browser: &str, page: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("page.html");
    std::fs::write(&file, page).unwrap();

    let profile = format!("--user-data-dir={}", dir.path().join("browser").display());
    let quiet =
        ["--hide-scrollbars", "--proxy-server=http://127.0.0.1:9", "--host-resolver-rules=MAP * ~NOTFOUND"];
    let options = ["--headless", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--dump-dom"];
    let mut command = Command::new("timeout");
    command.args(["60", browser]).args(options).args(quiet).arg(profile).arg(file);
    let shown = command.output().unwrap();

    let text = String::from_utf8_lossy(&shown.stdout);
    let title = text.split_once("<title>").and_then(|(_, rest)| rest.split_once("</title>"));
    title.expect("the browser shows the page").0.to_owned()
}

#[apply(test_on_sqlite)]
async fn long_texts_push_no_number_out_of_view_on_console_pages() {
    let places = ["/usr/lib/chromium/chromium", "/usr/bin/chromium", "/usr/bin/google-chrome-stable"];
    let Some(browser) = places.into_iter().find(|place| Path::new(place).is_file()) else {
        return skip(Need::Tool, "Chromium is not installed");
    };

    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let code = admin.add_site("Donaudampfschifffahrtsgesellschaft, southern branch").await;
    let mut cluster = MockSiteCluster::new(7, 1);
    cluster.enroll(&admin, &code).await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, vec![entry(1), wordy(2)]).await), 2);

    let site = "Donaudampfschifffahrtsgesellschaft%2C%20southern%20branch";
    let all = "/usage?month=2023-11".to_owned();
    let one = format!("/usage?month=2023-11&site={site}");
    let mut frames = MEASURE.to_owned();
    for path in ["/sites".to_owned(), "/devices".to_owned(), all, one, format!("/sites/{site}/devices")] {
        let answer = admin.get(&path).await;
        let (_, page) = answer.split_once("\r\n\r\n").unwrap();
        let style = format!("<style>{}</style>", quire_web::STYLE);
        let page = page.replace(r#"<link rel="stylesheet" href="/assets/style.css">"#, &style);
        let page = page.replace('&', "&amp;").replace('"', "&quot;");
        for width in [390, 1300] {
            let frame =
                format!(r#"<iframe name="{path} at {width}" width="{width}" srcdoc="{page}"></iframe>"#);
            frames.push_str(&frame);
        }
    }

    admin.stop().await;
    assert_eq!(title(browser, &frames), "fine");
}
