//! `quire record`: an anonymised `.snmprec` of one device, for `script test` and for bug reports.
//!
//! `capture` reads the device as a node would and then walks it. `anonymize` decides what is written of each
//! object, with `identifiers` for what is replaced and `text_counters` for the digits that may stay. `snmprec` writes
//! the lines. `learn` searches the same objects for a printer's meters.
//!
//! Invariant: text is written only if it is known to be harmless. Lists of the places where devices keep passwords
//! and job names are never complete, so an unknown text is removed unless the reading depends on it.

mod anonymize;
mod capture;
mod identifiers;
mod learn;
mod snmprec;
mod text_counters;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use quire_device::{LockoutGuard, UsmRound};
use quire_proto::oid::Oid;
use quire_proto::reading::Reading;
use quire_snmp::{Credential, Snmp, SnmpOptions, SnmpValue, Sweep, SweepEvent};
use zeroize::Zeroizing;

pub(crate) use learn::{learn_from_recording, learn_profile};

/// A device's objects in the order of a walk.
type Objects = BTreeMap<Oid, SnmpValue>;

/// Which device to record, and how.
pub(crate) struct RecordOptions {
    pub(crate) peer: SocketAddr,
    pub(crate) credentials: Vec<Arc<Credential>>,
    /// The communities, passwords and user name of those credentials.
    pub(crate) secrets: Vec<Zeroizing<String>>,
    /// Subtrees whose texts the operator wants to keep.
    pub(crate) keep: Vec<Oid>,
    pub(crate) snmp: SnmpOptions,
}

/// A finished recording.
pub(crate) struct RecordOutcome {
    /// The lines of the `.snmprec` file.
    pub(crate) text: String,
    pub(crate) objects: usize,
    /// The number of values that were removed or left out because they may be private.
    pub(crate) removed: usize,
    /// Gaps in the recording that the operator should know about.
    pub(crate) warnings: Vec<String>,
}

/// Records one device. Fails if it does not answer, refuses the credentials, or stops answering during the read.
pub(crate) async fn run(options: RecordOptions) -> anyhow::Result<RecordOutcome> {
    let (snmp, credential) = connect(&options).await?;
    record(&snmp, options.peer, &credential, options.secrets, options.keep).await
}

/// Records a device whose credential is known. `secrets` and `keep` are as in [`RecordOptions`].
pub(crate) async fn record(
    snmp: &Snmp,
    peer: SocketAddr,
    credential: &Arc<Credential>,
    secrets: Vec<Zeroizing<String>>,
    keep: Vec<Oid>,
) -> anyhow::Result<RecordOutcome> {
    let (objects, mut warnings) = capture::run(snmp, peer, credential).await?;

    // The anonymiser runs profiles, which block.
    let anonymize = move || anonymize::run(&objects, peer.ip(), &secrets, &keep);
    let mut outcome = tokio::task::spawn_blocking(anonymize).await.context("anonymise the recording")?;

    warnings.append(&mut outcome.warnings);
    Ok(RecordOutcome { warnings, ..outcome })
}

/// Opens the SNMP sockets, and finds the device's credential.
pub(crate) async fn connect(options: &RecordOptions) -> anyhow::Result<(Snmp, Arc<Credential>)> {
    let snmp = Snmp::bind(options.snmp.clone()).await.context("open the SNMP sockets")?;
    let credential = find_credential(&snmp, options).await?;
    Ok((snmp, credential))
}

/// Returns the first credential that the device accepts. They are tried as in a sweep.
async fn find_credential(snmp: &Snmp, options: &RecordOptions) -> anyhow::Result<Arc<Credential>> {
    let peer = options.peer;
    let credentials = options.credentials.clone();
    let peers = Box::new(std::iter::once(peer));
    let mut events = snmp.sweep(Sweep { peers, credentials, oids: quire_device::probe_oids() });

    while let Some(event) = events.recv().await {
        match event {
            SweepEvent::Answered { credential, .. } => return Ok(credential),
            SweepEvent::NeedsCredentials { engine_id, .. } => {
                let mut users = options.credentials.clone();
                users.retain(|credential| credential.user().is_some());
                let guard = LockoutGuard::default();
                let login = guard.try_users(snmp, UsmRound::default(), peer, &engine_id, &users).await;

                if let Some((credential, _)) = login.accepted {
                    return Ok(credential);
                }
                match login.refused.first() {
                    Some((user, reason)) => bail!("{peer}: user {user}: {reason}"),
                    None => bail!(
                        "{peer} answers only SNMPv3, or another community: see --v3-user and --community"
                    ),
                }
            }
            SweepEvent::Progress { .. } | SweepEvent::Done(_) => {}
        }
    }

    bail!(
        "no answer from {peer}. Check the community (--community) or the SNMPv3 user, that SNMP is on in the device, \
         and its port"
    )
}

/// Returns the OIDs that a reading names as the sources of the fields that `is_wanted` selects.
fn source_oids(reading: &Reading, is_wanted: impl Fn(&str) -> bool) -> Vec<Oid> {
    let sources = reading.sources.iter().filter(|(field, _)| is_wanted(field));
    let words = sources.flat_map(|(_, source)| source.split(|c: char| !c.is_ascii_digit() && c != '.'));
    words.filter(|word| word.starts_with("1.3.6.1.")).filter_map(|word| word.parse().ok()).collect()
}
