//! The commands `alerts` and `alert-rule`.

use std::io;

use anyhow::bail;
use clap::{Args, Subcommand};
use quire_admin::alert_rules::draft::AlertRuleDraft;
use quire_admin::alert_rules::{
    AlertRuleSites, alert_rules, preview_alert_rule, remove_alert_rule, send_alert_rule,
};
use quire_admin::alerts::{
    AlertAction, AlertFilter, AlertVerb, OverdueDelay, act_on_alerts, filtered_alerts, overdue_delay,
    set_overdue_delay,
};
use quire_admin::clock;
use quire_admin::list::ListPage;
use quire_admin::list::columns::{ALERT_EXPORT, ALERT_LIST, ALERT_PREVIEW, ALERT_RULE_RESULTS, ALERT_RULES};
use quire_admin::list::writer::{ListingFormat, print_line};
use quire_admin::store::{AdminStore, ListScope};

use crate::cli::{List, print};

#[derive(Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct AlertsArgs {
    #[command(flatten)]
    list: List,
    #[command(flatten)]
    filter: AlertFilter,
    #[command(subcommand)]
    command: Option<AlertCommand>,
}

#[derive(Debug, Subcommand)]
enum AlertCommand {
    /// Take alerts off the to-do list until they clear and open again
    #[command(alias = "ack")]
    Acknowledge(SelectedAlerts),
    /// Take alerts off the to-do list for a time, and send nothing about them meanwhile
    Snooze {
        #[command(flatten)]
        alerts: SelectedAlerts,
        /// How long, such as 3d
        #[arg(long = "for", value_name = "TIME")]
        duration: String,
    },
    /// Put acknowledged or snoozed alerts back on the to-do list
    Reset(SelectedAlerts),
    /// Add the text of --note to alerts
    Note(SelectedAlerts),
    /// Print or set how late a site may be before `site overdue` is raised
    OverdueAfter {
        /// The site's name
        site: String,
        /// From 2m, the default, to 90d; 3d suits a PC that is off at weekends
        time: Option<OverdueDelay>,
    },
}

#[derive(Args, Debug)]
struct SelectedAlerts {
    /// The alerts' ids, from `alerts`
    #[arg(required = true, value_name = "ID")]
    ids: Vec<String>,
    /// A note to add
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
}

pub(super) async fn run_alerts(store: &AdminStore, args: &AlertsArgs) -> anyhow::Result<()> {
    let (action, alerts, duration) = match &args.command {
        None => return list_alerts(store, args).await,
        Some(AlertCommand::OverdueAfter { site, time }) => {
            let site = store.site(site, clock::now()).await?;
            if let Some(delay) = time {
                set_overdue_delay(store, &site, *delay).await?;
            }

            print_line(io::stdout(), &overdue_delay(store, &site).await?.to_string());
            return Ok(());
        }
        Some(AlertCommand::Acknowledge(alerts)) => (AlertVerb::Acknowledge, alerts, ""),
        Some(AlertCommand::Snooze { alerts, duration }) => (AlertVerb::Snooze, alerts, duration.as_str()),
        Some(AlertCommand::Reset(alerts)) => (AlertVerb::Reset, alerts, ""),
        Some(AlertCommand::Note(alerts)) => (AlertVerb::Note, alerts, ""),
    };

    let action = AlertAction {
        ids: alerts.ids.clone(),
        action,
        duration: duration.to_owned(),
        note: alerts.note.clone().unwrap_or_default(),
    };
    let result = act_on_alerts(store, &action, clock::now()).await?;

    let mut text = format!("changed {}", quire_web::counted(&result.changed, "alert"));
    if let Some(at) = result.until {
        text += &format!(", snoozed until {at}");
    }
    if result.cleared > 0 {
        text += &format!("; {} had already cleared", result.cleared);
    }
    print_line(io::stderr(), &text);
    Ok(())
}

async fn list_alerts(store: &AdminStore, args: &AlertsArgs) -> anyhow::Result<()> {
    let scope = ListScope::of(store, &args.list.filter.without_blanks()).await?;
    let alerts = filtered_alerts(&scope, &args.filter, ListPage::ALL, clock::now()).await?;

    let format = args.list.format;
    let columns = if format == ListingFormat::Csv { ALERT_EXPORT } else { ALERT_LIST };
    print(format, columns, &alerts)
}

#[derive(Args, Debug)]
pub(super) struct AlertRuleArgs {
    /// Output format
    #[arg(long, global = true, value_enum, default_value_t)]
    format: ListingFormat,
    #[command(subcommand)]
    command: AlertRuleCommand,
}

#[derive(Debug, Subcommand)]
enum AlertRuleCommand {
    /// List the rules that the sites have reported
    List,
    /// List the alerts that a rule would open; nothing is sent
    Preview(RuleAtSites),
    /// Add a rule to sites, or replace their rule of that name; exit 1 if a site gets no job
    Set(RuleAtSites),
    /// Remove a rule from sites; exit 1 if a site that has it gets no job
    Remove {
        /// The rule's name
        name: String,
        #[command(flatten)]
        sites: AlertRuleSites,
    },
}

#[derive(Args, Debug)]
struct RuleAtSites {
    #[command(flatten)]
    rule: AlertRuleDraft,
    #[command(flatten)]
    sites: AlertRuleSites,
}

pub(super) async fn run_rule(store: &AdminStore, args: &AlertRuleArgs) -> anyhow::Result<()> {
    let now = clock::now();
    let results = match &args.command {
        AlertRuleCommand::List => return print(args.format, ALERT_RULES, &alert_rules(store).await?),
        AlertRuleCommand::Preview(RuleAtSites { rule, sites }) => {
            let preview = preview_alert_rule(store, rule, sites, now).await?;

            for text in &preview.warnings {
                print_line(io::stderr(), &format!("warning: {text}"));
            }
            let alerts = quire_web::counted(&preview.count, "alert");
            print_line(io::stderr(), &format!("{alerts} would open for `{}`", preview.when));
            return print(args.format, ALERT_PREVIEW, &preview.alerts);
        }
        AlertRuleCommand::Set(RuleAtSites { rule, sites }) => {
            send_alert_rule(store, rule, sites, now).await?
        }
        AlertRuleCommand::Remove { name, sites } => remove_alert_rule(store, name, sites, now).await?,
    };

    print(args.format, ALERT_RULE_RESULTS, &results)?;
    match results.iter().filter(|result| result.error.is_some()).count() as u64 {
        0 => Ok(()),
        refused => bail!(
            "{} got no job, so the rule is unchanged there: the list above says why",
            quire_web::counted(&refused, "site")
        ),
    }
}
