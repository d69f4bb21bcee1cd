//! The replicated HTTP proxy of the upstream link. Its credentials arrive sealed with the cluster key.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{SetUpstreamProxy, UpstreamProxy};

use crate::raft::rotation;
use crate::store::outcome::{audit, refuse};
use crate::store::rows;
use crate::store::tables::{Overlay, TableError};

pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    set: &SetUpstreamProxy,
) -> Result<Answer, TableError> {
    if set.key_generation != rotation::current_generation(&rotation::row(tables)?) {
        return Ok(refuse("the cluster key was changed at the same moment: run the command again"));
    }

    let mut meta = rows::meta(tables)?;
    meta.upstream_proxy = set.proxy.clone().map(|proxy| UpstreamProxy { index, ..proxy });
    rows::put_meta(tables, &meta);

    let what = match &set.proxy {
        Some(proxy) => format!("set the proxy to the Web Admin: {}", proxy.url),
        None => "removed the proxy to the Web Admin".to_owned(),
    };
    audit(tables, index, at_ms, &set.by, what);
    Ok(Answer::Done(true))
}
