//! The manual that both consoles serve below `/manual`, rendered from the Markdown in the program.
//!
//! `embedded.rs` lists the files. It is a module of each program's `main.rs` and not of this crate, so an edit of the
//! manual compiles no library again. `markdown` renders a page, `contents` the navigation, and `search` finds sections.
//! `help` links each page of a console to its part of the manual.
//!
//! The manual needs no login, because it also explains how to log in, and has nothing of a site. Its links are relative,
//! so the copy that [`write_to`] makes works from a folder.

mod contents;
pub mod help;
mod markdown;
mod search;

use std::path::Path;
use std::sync::{LazyLock, OnceLock};
use std::{fs, io};

use askama::Template;
use axum::extract::Query;
use axum::http::{StatusCode, Uri, header};
use axum::response::{Html, IntoResponse as _, Redirect, Response};
use serde::Deserialize;

use self::contents::ContentsPart;
use self::markdown::ManualPage;
use self::search::ManualResults;

/// A file's path in the repository, and its content.
pub type ManualFile = (&'static str, &'static [u8]);

/// The routes that a console gives to [`serve`].
pub const ROUTES: [&str; 3] = ["/manual", "/manual/", "/manual/{*path}"];

const ROOT: &str = "/manual/";
const FRONT_PAGE: &str = "index.html";
const CONTENTS_SOURCE: &str = "docs/SUMMARY.md";
const STYLE: &str = concat!(include_str!("../../assets/style.css"), include_str!("../../assets/manual.css"));

static FILES: OnceLock<&[ManualFile]> = OnceLock::new();
/// Rendered at the first request, since most nodes never get one.
static MANUAL: LazyLock<Manual> = LazyLock::new(|| Manual::new(FILES.get().copied().unwrap_or_default()));

/// Sets the files of the manual. A program calls this first.
pub fn install(files: &'static [ManualFile]) {
    FILES.get_or_init(|| files);
}

struct Manual {
    contents: Vec<ContentsPart>,
    pages: Vec<ManualPage>,
    /// The images, examples and assets, which are served as they are.
    attachments: Vec<ManualFile>,
}

impl Manual {
    fn new(files: &[ManualFile]) -> Manual {
        let mut manual = Manual {
            contents: Vec::new(),
            pages: Vec::new(),
            attachments: vec![("style.css", STYLE.as_bytes()), ("icon.svg", crate::ICON.as_bytes())],
        };

        for &(path, content) in files {
            if path == CONTENTS_SOURCE {
                manual.contents = contents::parse(&String::from_utf8_lossy(content));
            } else if path.ends_with(".md") {
                manual.pages.push(markdown::render(path, &String::from_utf8_lossy(content)));
            } else {
                manual.attachments.push((path, content));
            }
        }
        manual
    }
}

enum Body<'a> {
    Page(&'a ManualPage),
    Results(ManualResults<'a>),
    NotFound,
}

#[derive(Template)]
#[template(path = "manual.html")]
struct ManualView<'a> {
    title: &'a str,
    /// The start of every link.
    root: String,
    /// The page's path below the root.
    here: &'a str,
    query: &'a str,
    /// False in a folder, where there is neither a search nor a console.
    is_served: bool,
    contents: &'a [ContentsPart],
    body: Body<'a>,
}

impl<'a> ManualView<'a> {
    fn new(title: &'a str, body: Body<'a>) -> Self {
        let root = ROOT.to_owned();
        ManualView { title, root, here: "", query: "", is_served: true, contents: &MANUAL.contents, body }
    }

    fn of_page(page: &'a ManualPage) -> Self {
        let root = path_to_root(&page.path);
        ManualView { root, here: &page.path, ..ManualView::new(page.title(), Body::Page(page)) }
    }

    fn respond(&self, status: StatusCode) -> Response {
        match self.render() {
            Ok(html) => (status, Html(html)).into_response(),
            Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
        }
    }
}

#[derive(Default, Deserialize)]
struct SearchQuery {
    q: String,
}

/// The handler of [`ROUTES`].
pub async fn serve(uri: Uri) -> Response {
    let path = uri.path().strip_prefix(ROOT).unwrap_or_default();
    if path.is_empty() {
        return Redirect::to(&format!("{ROOT}{FRONT_PAGE}")).into_response();
    }

    if path == "search" {
        let query = Query::<SearchQuery>::try_from_uri(&uri).unwrap_or_default().0.q;
        let results = Body::Results(search::find(&MANUAL.pages, &query));
        return ManualView { query: &query, ..ManualView::new("Search", results) }.respond(StatusCode::OK);
    }

    if let Some(page) = MANUAL.pages.iter().find(|page| page.path == path) {
        return ManualView::of_page(page).respond(StatusCode::OK);
    }

    let Some((_, content)) = MANUAL.attachments.iter().find(|(name, _)| *name == path) else {
        return ManualView::new("Page not found", Body::NotFound).respond(StatusCode::NOT_FOUND);
    };
    let headers = [(header::CONTENT_TYPE, content_type(path)), (header::CACHE_CONTROL, "max-age=300")];
    (headers, *content).into_response()
}

/// Writes the manual as files that a browser can open, for the packages.
pub fn write_to(dir: &Path) -> io::Result<()> {
    if MANUAL.pages.is_empty() {
        return Err(io::Error::other("this program has no manual"));
    }

    let write = |name: &str, content: &[u8]| {
        let path = dir.join(name);
        fs::create_dir_all(path.parent().unwrap_or(dir))?;
        fs::write(path, content)
    };
    for page in &MANUAL.pages {
        let view = ManualView { is_served: false, ..ManualView::of_page(page) };
        write(&page.path, view.render().map_err(io::Error::other)?.as_bytes())?;
    }
    MANUAL.attachments.iter().try_for_each(|(name, content)| write(name, content))
}

fn content_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("css") => "text/css",
        Some("png") => "image/png",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    }
}

/// The path below the manual's root at which a file of the repository is served.
fn served_path(source: &str) -> String {
    match source.strip_suffix(".md") {
        Some("docs/index") => FRONT_PAGE.to_owned(),
        Some(stem) => format!("{stem}.html"),
        None => source.to_owned(),
    }
}

/// The relative link from a served path to the manual's root.
fn path_to_root(path: &str) -> String {
    "../".repeat(path.matches('/').count())
}

/// The target of a relative link in the file `source`, from the manual's root.
fn link_target(source: &str, link: &str) -> String {
    let (path, anchor) = link.split_at(link.find('#').unwrap_or(link.len()));

    let mut segments: Vec<&str> = source.split('/').collect();
    segments.pop();
    for segment in path.split('/') {
        match segment {
            "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }

    served_path(&segments.join("/")) + anchor
}
