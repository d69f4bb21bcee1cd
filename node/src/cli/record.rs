//! The `quire record` command: turns flags into options, and prints the recording of one device.

use std::io::Write as _;
use std::net::SocketAddr;

use quire_proto::address::has_hosts;
use quire_snmp::SnmpOptions;

use super::args::{RecordArgs, UsageError, WalkArgs};
use super::secret::SecretText;
use super::{discover, output};
use crate::recorder::{self, RecordOptions};

pub(super) async fn run(args: RecordArgs) -> anyhow::Result<()> {
    let options = RecordOptions { keep: args.keep, ..options(&args.target, args.walk)? };
    let outcome = recorder::run(options).await?;

    let mut stdout = output::ResultStream;
    stdout.write_all(outcome.text.as_bytes())?;
    stdout.flush()?;

    outcome.warnings.iter().for_each(|warning| output::warn(warning));
    output::print_note(&format!(
        "recorded {}, and removed {} that may be private. Look through it before you publish it",
        output::pluralize(outcome.objects as u64, "object"),
        output::pluralize(outcome.removed as u64, "value")
    ));
    Ok(())
}

pub(super) fn options(target: &str, args: WalkArgs) -> anyhow::Result<RecordOptions> {
    let (ip, port) = super::targets::one_device(target)?;
    has_hosts(ip.into()).map_err(UsageError)?;

    let access = args.snmp;
    let credentials = discover::credentials(&access)?;
    let passwords = access.community.into_iter().chain(access.v3_auth_pass).chain(access.v3_priv_pass);
    let secrets = passwords.map(SecretText::into_inner).chain(access.v3_user.map(Into::into)).collect();

    Ok(RecordOptions {
        peer: SocketAddr::new(ip, port.unwrap_or(access.port)),
        credentials,
        secrets,
        keep: Vec::new(),
        snmp: SnmpOptions {
            rate: args.rate,
            timeout: args.timeout,
            retries: args.retries,
            find_engines: !access.v1 && !access.v2c,
            ..SnmpOptions::default()
        },
    })
}
