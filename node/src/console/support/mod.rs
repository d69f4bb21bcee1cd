//! The console's answers to the Web Admin's support jobs.

use std::sync::Arc;

use quire_proto::upstream::{AddressFinding, JobOutput};

use super::ConsoleState;
use super::bundle::site_log;
use super::why::remote;
use crate::support::{ConsoleAnswers, ConsoleQuestion};

pub(crate) fn answers(state: &Arc<ConsoleState>) -> ConsoleAnswers {
    let state = Arc::clone(state);
    Arc::new(move |question| Box::pin(answer(Arc::clone(&state), question)))
}

async fn answer(state: Arc<ConsoleState>, question: ConsoleQuestion) -> Result<JobOutput, String> {
    let output_of = |finding: AddressFinding| JobOutput { diagnosis: Some(finding), ..JobOutput::default() };

    match question {
        ConsoleQuestion::Address { ip, by, may_sweep } => {
            remote::explain(&state, ip, &by, may_sweep).await.map(output_of)
        }
        ConsoleQuestion::Credential { ip, toml } => {
            remote::test_credential(&state, ip, &toml).await.map(output_of)
        }
        ConsoleQuestion::Log => {
            let log = site_log::last_lines(&state.cluster).await.map_err(|error| error.to_string())?;
            Ok(JobOutput { log, ..JobOutput::default() })
        }
    }
}
