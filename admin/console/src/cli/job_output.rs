//! The outputs of the jobs `try`, `record`, `diagnose` and `log`, as text for a terminal.

use quire_proto::upstream::{AddressFinding, DeviceRecording, JobOutput, PageOutline, ProfileTry};

pub(super) fn lines(output: &JobOutput) -> Vec<String> {
    let mut lines = Vec::from_iter(output.log.iter().map(|line| format!("{}: {}", line.node, line.text)));
    lines.extend(output.tried.iter().flat_map(try_lines));
    lines.extend(output.recording.iter().flat_map(recording_lines));
    lines.extend(output.diagnosis.iter().flat_map(finding_lines));
    lines
}

fn try_lines(tried: &ProfileTry) -> Vec<String> {
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { text.to_owned() };

    let mut lines = vec![format!("{} version {}", tried.profile, tried.version), "reading".to_owned()];
    let present = tried.values.iter().filter(|it| !it.value.is_empty());
    lines.extend(present.map(|it| format!("  {} = {}", it.field, it.value)));

    lines.push("changes since the last reading".to_owned());
    for it in tried.values.iter().filter(|it| it.value != it.before) {
        let source = if it.source.is_empty() { String::new() } else { format!(" ({})", it.source) };
        lines.push(format!("  {}: {} -> {}{source}", it.field, or_dash(&it.before), or_dash(&it.value)));
    }

    lines.extend(
        tried.requests.iter().map(|it| format!("request: {} {}: {}", it.method, it.target, it.outcome)),
    );
    lines.extend(tried.pages.iter().flat_map(page_lines));
    lines.extend(tried.log.iter().map(|line| format!("log: {line}")));
    if !tried.needs_approval.is_empty() {
        lines.push(format!(
            "The site must approve the requests: `quire approvals approve {}`",
            tried.needs_approval
        ));
    }

    lines.push(format!(
        "cost: {} operations, {} bytes, {} ms",
        tried.operations, tried.bytes, tried.milliseconds
    ));
    lines
}

fn page_lines(page: &PageOutline) -> Vec<String> {
    let items =
        page.items.iter().map(|it| format!("  {} {} [{}] {}", it.kind, it.selector, it.label, it.value));
    std::iter::once(format!("page {}", page.path)).chain(items).collect()
}

/// The pages are comments, so that the whole stays a recording.
fn recording_lines(recording: &DeviceRecording) -> Vec<String> {
    let pages = recording.pages.iter().flat_map(page_lines).map(|line| format!("# {line}"));
    recording.snmprec.lines().map(str::to_owned).chain(pages).collect()
}

fn finding_lines(finding: &AddressFinding) -> Vec<String> {
    let mut lines = vec![finding.whereabouts.clone(), finding.what.clone()];
    for (name, text) in [("Cause", &finding.cause), ("Reason", &finding.reason), ("Device", &finding.device)]
    {
        lines.extend((!text.is_empty()).then(|| format!("{name}: {text}")));
    }

    lines.extend(finding.nodes.iter().map(|line| format!("  {line}")));
    lines.push(finding.remedy.clone());
    lines
}
