//! Fuzz targets for scripts, the documents that they parse, and the paths that they request.

use quire_proto::fuzz_input::FuzzInput;
use quire_proto::reading::Reading;
use reqwest::Url;
use tokio_util::sync::CancellationToken;

use super::pages::{self, Html, Xml};
use super::sandbox::{self, ScriptLimits};
use super::{PriorAnswers, Profile, Recording, WebPath};

const LIMITS: ScriptLimits = ScriptLimits { operations: 20_000, requests: 8, bytes: 64 << 10, seconds: 5 };
const DEVICE: &str = "1.3.6.1.2.1.1.5.0|4|hello\n1.3.6.1.4.1.1.1|2|-2\n1.3.6.1.4.1.1.2|65|9";

/// Parses one text as JSON, XML and HTML, and queries it with a selector, as a script would.
pub fn documents(data: &[u8]) {
    let mut input = FuzzInput::new(data);
    let selector = String::from_utf8_lossy(input.chunk()).into_owned();
    let text = String::from_utf8_lossy(input.rest()).into_owned();

    drop(pages::json(&text));
    if let Ok(xml) = Xml::parse(&text) {
        xml.find(&selector);
        xml.find("a/b");
    }
    drop(Html::new(&text).select(&selector));
    pages::text_of(&text);
}

/// Checks that an arbitrary script ends within its budgets and does not crash the thread.
pub fn script(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let source = format!("//! name: try\n//! version: 1\n//! match: family brother\n{text}");
    drop(Profile::parse(&text));
    let Ok(profile) = Profile::parse(&source) else { return };

    let device = Box::new(Recording::parse(DEVICE));
    let stop = CancellationToken::new();
    let run = sandbox::run(&profile, &Reading::default(), PriorAnswers::default(), device, LIMITS, &stop);

    assert!(run.cost.operations <= LIMITS.operations + 1);
    assert!(run.cost.requests <= LIMITS.requests);
}

/// Checks that a valid `WebPath` never leads to another host.
pub fn path(data: &[u8]) {
    let Some(path) = std::str::from_utf8(data).ok().and_then(WebPath::new) else { return };
    let Ok(base) = Url::parse("http://192.0.2.7:8080/") else { return };

    for url in [base.join(path.as_str()), Url::parse(&format!("http://192.0.2.7:8080{}", path.as_str()))] {
        let Ok(url) = url else { panic!("{} is a path and no URL", path.as_str()) };
        assert_eq!(
            (url.host_str(), url.port(), url.scheme()),
            (Some("192.0.2.7"), Some(8080), "http"),
            "{url}"
        );
    }
}
