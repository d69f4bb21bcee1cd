//! What a profile with a request list needs from the cluster: the site's approval, and the record of login attempts.

use std::fmt;
use std::net::IpAddr;

use futures::future::BoxFuture;
use quire_proto::request_list::RequestList;
use quire_proto::store::LoginAttempt;

use super::http::DeviceLogin;

/// Why a request list may run on a printer. It may not if both are false.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ListApproval {
    pub is_approved: bool,
    /// The site has opened the printer to any list.
    pub is_open: bool,
}

pub trait LoginGate: fmt::Debug + Send + Sync {
    fn approval(&self, ip: IpAddr, list: &RequestList) -> ListApproval;

    /// Shows the site a list that it has not approved.
    fn ask<'a>(&'a self, ip: IpAddr, profile: &'a str, list: &'a RequestList) -> BoxFuture<'a, ()>;

    /// Commits an attempt with `login`, or as a guest. The error says why none may be made, and what to do.
    fn begin<'a>(
        &'a self,
        ip: IpAddr,
        serial: &'a str,
        login: Option<&'a DeviceLogin>,
    ) -> BoxFuture<'a, Result<LoginAttempt, String>>;

    /// Commits the `progress` of an attempt that has begun.
    fn end(&self, attempt: LoginAttempt) -> BoxFuture<'_, ()>;
}
