//! What the demo tells its user: the first screen, and the steps that follow on a key.

use std::fmt::Write as _;
use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use quire_admin::model::href::{device_href, percent_encode};
use quire_tests::cluster::TestCluster;
use quire_tests::fleet::Fleet;
use quire_tests::history::demo::DEMO_SITE;
use quire_tests::models::{LEARNABLE_MODEL, PRINTERS};
use quire_tests::printer::SimulatedPanel;

use crate::keys::NodeFaults;
use crate::warehouse::ADMITTED_NODE;
use crate::{PASSWORD_FILE, SAMPLE_LIST_FILE, USER};

const MAX_PANELS: usize = 4;

/// The list of keys. No line of the demo is wider than 80 columns, unless it has a link or a path.
const KEYS: &str = "  k  kills the leader          s  shows the search for printers
  f  freezes it                c  finds out why a printer is missing
  d  destroys its disk         w  opens the dealer's Web Admin
  r  revives all nodes         p  teaches Quire a printer's colour meter
  ?  repeats this list         x  fixes a printer from the dealer's desk
  q  ends the demo, and deletes its data

To kill, freeze or destroy another node than the leader, first press 1, 2 or 3.
";

pub(crate) fn first_screen(printers: u64, console: SocketAddr) -> String {
    format!(
        "\nThis demo simulates a company with {printers} printers. A cluster of three nodes\n\
         finds them, reads their meters, and reports to a dealer's Web Admin.\n\n\
         Open http://{console} to watch the cluster. Then press a key here:\n\n{KEYS}"
    )
}

/// The demo, as far as the steps refer to it.
pub(crate) struct Guide<'a> {
    pub(crate) cluster: &'a TestCluster,
    pub(crate) faults: &'a NodeFaults,
    /// Leads to the console of a working node.
    pub(crate) console: SocketAddr,
    pub(crate) head_office: &'a Fleet,
    pub(crate) has_branches: bool,
    pub(crate) is_ready: bool,
}

impl Guide<'_> {
    /// `None` if the key has no steps.
    pub(crate) fn steps(&self, key: u8) -> Result<Option<String>> {
        let text = match key {
            b'?' => KEYS.to_owned(),
            b'w' => self.web_admin()?,
            b's' | b'c' if !self.has_branches => "This demo was started without its branches.\n".to_owned(),
            b's' | b'c' | b'p' | b'x' if !self.is_ready => {
                "Please press that key again when the demo is ready.\n".to_owned()
            }
            b's' => self.search(),
            b'c' => self.compare()?,
            b'p' => self.learn()?,
            b'x' => self.fix()?,
            _ => return Ok(None),
        };
        Ok(Some(format!("\n{text}")))
    }

    fn web_admin(&self) -> Result<String> {
        let admin = self.cluster.admin().context("no Web Admin runs")?;
        let password =
            std::fs::read_to_string(admin.data.join(PASSWORD_FILE)).context("read the password")?;

        Ok(format!(
            "The dealer's Web Admin is at http://{}\n\
             To change something there, log in as {USER} with {}\n",
            admin.console,
            password.trim()
        ))
    }

    fn search(&self) -> String {
        let console = self.console;

        format!(
            "The cluster searches all of 127.0.0.0/8 for the printers of the branches, with two communities.\n\
             The map fills as it goes: http://{console}/map\n\
             Only {ADMITTED_NODE} reaches the warehouse, as this page says: http://{console}/coverage\n"
        )
    }

    fn compare(&self) -> Result<String> {
        let node = self.cluster.node(self.working_node()?)?;
        let data = node.data.display().to_string();
        let link =
            self.cluster.programs().quire(&["login-link", "--user", "demo", "--data-dir", &data])?.ok()?;

        Ok(format!(
            "The company's own list has one printer that the cluster has not found.\n\
             1. Log in with this link: {}\n\
             2. Open http://{}/coverage/compare\n\
             3. Upload this file: {}\n\
             4. Choose \"Ask the missing addresses now\" to see the cause.\n",
            link.trim(),
            node.console,
            self.cluster.scratch(SAMPLE_LIST_FILE).display()
        ))
    }

    fn learn(&self) -> Result<String> {
        let model = PRINTERS[LEARNABLE_MODEL].model;
        let printers = self.head_office.printers().filter(|printer| printer.model == model);
        let printers = Vec::from_iter(printers.take(MAX_PANELS));
        if printers.is_empty() || self.cluster.nodes().is_empty() {
            return Ok(format!("This demo was started without a {model}.\n"));
        }

        let console = self.cluster.admin().context("no Web Admin runs")?.console;
        let query = format!("site={}&q={}", percent_encode(DEMO_SITE), percent_encode(model));
        let mut text = format!(
            "The {model} reports only a total, but its panel shows mono and colour.\n{}\
             Then open http://{console}/usage/checks?{query}\n\
             Choose \"Learn the meters\", and type what that printer's panel shows now:\n",
            self.web_admin()?
        );

        for printer in printers {
            let serial = printer.serial.as_deref().unwrap_or_default();
            let SimulatedPanel { mono, color } = self.head_office.panel(printer);
            writeln!(text, "  {serial} shows mono {mono} and colour {color}")?;
        }
        Ok(text)
    }

    fn fix(&self) -> Result<String> {
        let model = PRINTERS[LEARNABLE_MODEL].model;
        let printer = self.head_office.printers().find(|printer| printer.model == model);
        let Some(printer) = printer.filter(|_| !self.cluster.nodes().is_empty()) else {
            return Ok(format!("This demo was started without a {model}.\n"));
        };

        let serial = printer.serial.as_deref().unwrap_or_default();
        let devices = self.cluster.admin_list("devices")?;
        let device = devices.iter().find(|device| device["site"] == DEMO_SITE && device["serial"] == serial);
        let id =
            device.and_then(|device| device["id"].as_str()).context("the Web Admin lacks the printer")?;

        let console = self.cluster.admin().context("no Web Admin runs")?.console;
        let SimulatedPanel { mono, color } = self.head_office.panel(printer);
        Ok(format!(
            "The {model} needs a profile: Quire reads only its total.\n\
             Its panel shows mono {mono} and colour {color}.\n{}\
             1. Open the page http://{console}{}/fix\n\
             2. Choose \"Read the objects\".\n\
             3. Search for each meter, and choose \"Mono\" or \"Colour\" beside its object.\n\
             4. Choose \"Try\", and then \"Use at these sites\".\n",
            self.web_admin()?,
            device_href(DEMO_SITE, id)
        ))
    }

    /// Prefers the last node, because the first leads at the start and is usually the one that is killed.
    fn working_node(&self) -> Result<&str> {
        let nodes = self.cluster.nodes().iter();
        let mut working =
            nodes.filter(|node| node.process_id().is_some() && !self.faults.is_frozen(&node.name));
        Ok(&working.next_back().context("no node runs: press r")?.name)
    }
}
