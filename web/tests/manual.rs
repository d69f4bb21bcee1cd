//! Tests of the manual as the programs embed it. They are a program of their own, which alone compiles again when a
//! page changes.

#![allow(clippy::unwrap_used, reason = "a test may panic on an unexpected result")]

#[path = "../src/manual/embedded.rs"]
mod embedded;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use axum::body::Body;
use axum::http::{Request, StatusCode, header};
use axum::middleware::from_fn_with_state;
use axum::response::{Html, Response};
use axum::{Router, routing};
use quire_web::manual::{self, help};
use reqwest::Url;
use tower::ServiceExt as _;

const FRONT_PAGE: &str = "/manual/index.html";

async fn send(router: Router, path: &str) -> Response {
    router.oneshot(Request::get(path).body(Body::empty()).unwrap()).await.unwrap()
}

async fn get(path: &str) -> Response {
    manual::install(embedded::FILES);
    let add_route = |router: Router, route| router.route(route, routing::get(manual::serve));
    send(manual::ROUTES.into_iter().fold(Router::new(), add_route), path).await
}

async fn text_of(response: Response) -> String {
    let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    String::from_utf8_lossy(&body).into_owned()
}

fn attribute_values<'a>(html: &'a str, name: &str) -> Vec<&'a str> {
    let start = format!(" {name}=\"");
    html.split(&start).skip(1).map(|rest| rest.split('"').next().unwrap()).collect()
}

/// The served files that were asked for, by path. A missing one is `None`.
#[derive(Default)]
struct Visited(BTreeMap<String, Option<String>>);

impl Visited {
    /// Whether the link's file and anchor exist.
    async fn resolves(&mut self, link: &str) -> bool {
        let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
        if !self.0.contains_key(path) {
            let response = get(path).await;
            let is_found = response.status() == StatusCode::OK;
            self.0.insert(path.to_owned(), is_found.then_some(text_of(response).await));
        }

        let text = self.0[path].as_ref();
        text.is_some_and(|text| anchor.is_empty() || text.contains(&format!(" id=\"{anchor}\"")))
    }
}

#[tokio::test]
async fn every_help_topic_opens_an_existing_page_and_section() {
    let mut visited = Visited::default();
    let mut broken = Vec::new();

    for topics in [help::NODE_TOPICS, help::SETUP_TOPICS, help::WEB_ADMIN_TOPICS] {
        let console = Router::new().fallback(async || Html(include_str!("../templates/frame.html")));
        let console = console.layer(from_fn_with_state(topics, help::link));
        for (pattern, link) in topics {
            let page = text_of(send(console.clone(), pattern).await).await;
            let href = attribute_values(&page, r#"class="help" href"#)[0];
            assert_eq!(href, format!("/manual/docs/{}", link.replace(".md", ".html")), "{pattern}");
            if !visited.resolves(href).await {
                broken.push(format!("{pattern}: {link}"));
            }
        }
    }

    assert!(broken.is_empty(), "correct these in web/src/manual/help.rs: {broken:#?}");
}

#[tokio::test]
async fn every_link_and_image_in_the_manual_resolves() {
    let mut visited = Visited::default();
    let mut broken = Vec::new();
    let mut unread = vec![FRONT_PAGE.to_owned()];
    assert!(visited.resolves(FRONT_PAGE).await);

    while let Some(path) = unread.pop() {
        let html = visited.0[&path].clone().unwrap_or_default();
        let base = Url::parse(&format!("http://console{path}")).unwrap();
        assert!(attribute_values(&html, "src").iter().all(|source| !source.contains("//")), "{path}");

        for link in [attribute_values(&html, "href"), attribute_values(&html, "src")].concat() {
            let url = base.join(link).unwrap();
            if url.host() != base.host() || link == "/" {
                continue;
            }

            if url.path().ends_with(".html") && !visited.0.contains_key(url.path()) {
                unread.push(url.path().to_owned());
            }
            if !visited.resolves(url.as_str().trim_start_matches("http://console")).await {
                broken.push(format!("{path}: {link}"));
            }
        }
    }

    assert!(
        broken.is_empty(),
        "correct the link, or list its file in web/src/manual/embedded.rs: {broken:#?}"
    );
    let unlinked: Vec<&str> = embedded::FILES
        .iter()
        .filter_map(|(path, _)| path.strip_suffix(".md"))
        .filter(|stem| !visited.0.contains_key(&format!("/manual/{stem}.html")))
        .collect();
    assert_eq!(unlinked, ["docs/SUMMARY", "docs/index"], "a page lacks its line in docs/SUMMARY.md");
}

#[test]
fn every_page_in_docs_is_embedded() {
    let docs = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs")).unwrap();
    let mut pages: Vec<_> =
        docs.map(|entry| format!("docs/{}", entry.unwrap().file_name().display())).collect();

    pages.retain(|page| page.ends_with(".md") && embedded::FILES.iter().all(|(path, _)| path != page));
    assert!(pages.is_empty(), "list these in web/src/manual/embedded.rs: {pages:?}");
}

#[tokio::test]
async fn search_finds_a_section_and_escapes_the_query() {
    let page = text_of(get("/manual/search?q=Typed+meters").await).await;
    let results = page.split_once(r#"<ol class="found">"#).unwrap().1;
    assert_eq!(attribute_values(results, "href")[0], "/manual/docs/billing.html#typed-meters");

    let page = text_of(get("/manual/search?q=%22%3E%3Cb%3Exyzzy").await).await;
    assert!(page.contains("No section has all these words") && !page.contains("<b>"), "{page}");

    for query in ["", "?q=", "?q=%ff%00", "?q=a&q=b", "?q=%C4%B0%C3%9F"] {
        assert_eq!(get(&format!("/manual/search{query}")).await.status(), StatusCode::OK, "{query}");
    }
}

#[tokio::test]
async fn manual_serves_only_its_own_files_each_with_its_type() {
    for path in ["/manual", "/manual/"] {
        assert_eq!(get(path).await.headers()[header::LOCATION], FRONT_PAGE);
    }

    for (path, content_type) in [
        ("style.css", "text/css"),
        ("icon.svg", "image/svg+xml"),
        ("docs/images/map.png", "image/png"),
        ("LICENSE-MIT", "text/plain; charset=utf-8"),
    ] {
        assert_eq!(get(&format!("/manual/{path}")).await.headers()[header::CONTENT_TYPE], content_type);
    }

    for path in
        ["none.html", "docs", "docs/", "docs/billing.md", "Cargo.toml", "../Cargo.toml", "%2e%2e/x", "%ff"]
    {
        assert_eq!(get(&format!("/manual/{path}")).await.status(), StatusCode::NOT_FOUND, "{path}");
    }
}

#[test]
fn written_manual_links_only_to_files_in_its_folder() {
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("manual-{}", std::process::id()));
    manual::install(embedded::FILES);
    manual::write_to(&dir).unwrap();

    for page in ["index.html", "docs/console.html", "deploy/ansible/README.html"] {
        let path = dir.join(page);
        let html = fs::read_to_string(&path).unwrap();
        assert!(!html.contains("<form"), "{page}");

        for link in [attribute_values(&html, "href"), attribute_values(&html, "src")].concat() {
            let file = link.split('#').next().unwrap();
            assert!(
                file.is_empty() || file.contains(':') || path.with_file_name(file).is_file(),
                "{page}: {link}"
            );
        }
    }
    fs::remove_dir_all(dir).unwrap();
}
