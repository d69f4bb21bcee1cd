//! The `quire script learn` command: prints a profile for the model whose panel shows the given meters.

use quire_coordinator::profile::MAX_SOURCE_BYTES;
use quire_device::learn::PanelMeters;
use quire_device::script::ProfileRegistry;
use quire_web::learn::review;

use super::args::{LearnArgs, UsageError};
use super::file::read_text;
use super::output::{self, OutputFormat};
use super::{record, script};
use crate::recorder;

pub(super) async fn run(args: LearnArgs, format: OutputFormat) -> anyhow::Result<()> {
    let panel = PanelMeters { mono: args.mono, color: args.color };
    let profiles = ProfileRegistry::built_in();
    let test_page = args.test_page.map(|path| read_text(&path, MAX_SOURCE_BYTES)).transpose()?;

    let learned = match (args.recording, args.address) {
        (Some(path), _) => {
            recorder::learn_from_recording(&script::load_recording(&path, None)?, &profiles, panel, test_page)
                .await?
        }
        (None, Some(address)) => {
            let options = record::options(&address, args.walk)?;
            let (snmp, credential) = recorder::connect(&options).await?;
            recorder::learn_profile(&snmp, options.peer, &credential, &profiles, panel, test_page).await?
        }
        (None, None) => {
            return Err(UsageError("name a printer's address, or --recording FILE".to_owned()).into());
        }
    };

    output::object(format, &learned, learned.source.trim_end())?;
    output::print_note(&format!(
        "this profile reads {} mono and {} colour pages of {}. Save it, and add it with `quire script put FILE`",
        learned.mono.value, learned.color.value, learned.total
    ));

    let found = learned.into_result(String::new());
    if let Some(proof) = review::describe_proof(&found) {
        output::print_note(proof);
    }
    for warning in review::command_warnings(&found) {
        output::warn(&warning);
    }
    Ok(())
}
