//! The script functions `login` and `click`.

use std::sync::Arc;

use rhai::{Dynamic, Engine, Map};

use super::{RhaiResult, ScriptHost, Shared, lock, script_error};
use crate::script::sandbox::ScriptBudget;
use crate::script::{RenderedScriptPage, WebPath};
use crate::web::browser::session::{LoginStep, SessionStep};

const MAX_SELECTOR_BYTES: usize = 400;

impl ScriptHost {
    fn browse(&mut self, step: &SessionStep) -> RhaiResult<Map> {
        self.charge_request()?;
        let shown = self.device.browse(step);
        if self.stop.is_cancelled() {
            return Err(self.abort(ScriptBudget::Seconds));
        }

        let (path, rendered) = shown.map_err(|error| script_error(&error.to_string()))?;
        self.page_map(&path, rendered)
    }

    /// What `page`, `login` and `click` return.
    pub(super) fn page_map(&mut self, path: &str, rendered: RenderedScriptPage) -> RhaiResult<Map> {
        let RenderedScriptPage { page, text } = rendered;
        self.charge_bytes(page.body.len() + text.len())?;

        let fields: [(&str, Dynamic); 4] = [
            ("status", Dynamic::from_int(i64::from(page.status))),
            ("html", page.body.clone().into()),
            ("text", text.into()),
            ("path", path.to_owned().into()),
        ];
        self.record_page(path, page);
        Ok(fields.into_iter().map(|(key, value)| (key.into(), value)).collect())
    }

    fn click(&mut self, selector: &str, awaited: Option<&str>) -> RhaiResult<Map> {
        let awaited = awaited.map(parse_selector).transpose()?;
        self.browse(&SessionStep::Click { selector: parse_selector(selector)?, awaited })
    }
}

fn parse_selector(text: &str) -> RhaiResult<String> {
    if text.is_empty() || text.len() > MAX_SELECTOR_BYTES {
        return Err(script_error(&format!("a selector has 1 to {MAX_SELECTOR_BYTES} characters")));
    }
    Ok(text.to_owned())
}

fn parse_path(text: &str) -> RhaiResult<String> {
    let invalid = || script_error(&format!("`{text}` is not a path on the device: write `/path?query`"));
    WebPath::new(text).map(|path| path.as_str().to_owned()).ok_or_else(invalid)
}

fn parse_login(fields: &Map) -> RhaiResult<LoginStep> {
    let mut step = LoginStep::default();
    for (key, value) in fields {
        let text = value.clone().into_string().ok();
        match (key.as_str(), text.as_deref(), value.as_bool().ok()) {
            ("path", Some(text), _) => step.path = Some(parse_path(text)?),
            ("user", Some(text), _) => step.user = Some(parse_selector(text)?),
            ("submit", Some(text), _) => step.submit = Some(parse_selector(text)?),
            ("guest", _, Some(is_guest)) => step.is_guest = is_guest,
            _ => {
                let known = "`path`, the selectors `user` and `submit`, and `guest: true`";
                return Err(script_error(&format!("login: `{key}` is not valid: there are {known}")));
            }
        }
    }
    Ok(step)
}

pub(super) fn register(engine: &mut Engine, host: &Shared) {
    let h = Arc::clone(host);
    engine.register_fn("login", move || lock(&h).browse(&SessionStep::Login(LoginStep::default())));

    let h = Arc::clone(host);
    engine.register_fn("login", move |path: &str| -> RhaiResult<Map> {
        let step = LoginStep { path: Some(parse_path(path)?), ..LoginStep::default() };
        lock(&h).browse(&SessionStep::Login(step))
    });

    let h = Arc::clone(host);
    engine.register_fn("login", move |fields: Map| -> RhaiResult<Map> {
        let step = parse_login(&fields)?;
        lock(&h).browse(&SessionStep::Login(step))
    });

    let h = Arc::clone(host);
    engine.register_fn("click", move |selector: &str| lock(&h).click(selector, None));

    let h = Arc::clone(host);
    engine.register_fn("click", move |selector: &str, awaited: &str| lock(&h).click(selector, Some(awaited)));
}
