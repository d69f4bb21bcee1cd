//! The host name of a printer that is reached over USB.
//!
//! IPP over USB requires the name `localhost`, and ipp-usb redirects every GET for another name there. The name is never
//! resolved: the session's URLs keep the device's address, and only the headers have the name.

use reqwest::Url;

use super::{HttpSession, path_and_query};

const HOST_NAME: &str = "localhost";

impl HttpSession {
    /// Sets whether the device is behind ipp-usb.
    pub(crate) fn set_usb(&mut self, is_usb: bool) {
        self.is_usb = is_usb;
    }

    /// The `Host` header, unless it is the URL's own.
    pub(super) fn host_header(&self) -> Option<String> {
        self.is_usb.then(|| format!("{HOST_NAME}:{}", self.start_port))
    }

    /// The `Referer` header for a page of the device. Some servers compare it with `Host`.
    pub(super) fn referer_header(&self, page: &Url) -> String {
        match self.host_header() {
            Some(host) => format!("{}://{host}{}", page.scheme(), path_and_query(page)),
            None => page.as_str().to_owned(),
        }
    }

    /// The target of a redirect, as a path if a printer on USB names itself. Such a printer does not know its port.
    pub(super) fn redirect_target(&self, location: &str) -> String {
        match Url::parse(location.trim()) {
            Ok(url) if self.is_usb && url.host_str() == Some(HOST_NAME) => path_and_query(&url),
            _ => location.to_owned(),
        }
    }
}
