//! The findings of a site's health checks for a page: what is wrong, what it means, and who must do what.

use quire_proto::upstream::ReportedFinding;

use crate::console::site::wording::{capture, fill, without_commands};

const DEALER: &str = "You";
const CUSTOMER: &str = "The customer's IT";
const OPTIONAL: &str = "Optional, for the customer's IT";

#[derive(PartialEq)]
pub(in crate::console) struct FindingOnPage {
    pub(in crate::console) is_problem: bool,
    pub(in crate::console) title: String,
    pub(in crate::console) meaning: String,
    /// Empty if nothing is to be done.
    pub(in crate::console) who: &'static str,
    pub(in crate::console) action: &'static str,
}

impl FindingOnPage {
    /// Findings with the same words appear once: two checks notice an offline collector.
    pub(in crate::console) fn all(findings: &[ReportedFinding]) -> Vec<Self> {
        let mut all = Vec::new();
        for finding in findings.iter().map(Self::of) {
            if !all.contains(&finding) {
                all.push(finding);
            }
        }
        all
    }

    fn of(finding: &ReportedFinding) -> Self {
        let is_problem = finding.state == "problem";
        let about =
            if finding.about.is_empty() { "the site" } else { finding.about.trim_start_matches("mailto:") };
        for &((check, pattern), title, meaning, (who, action)) in FINDINGS {
            if check == finding.check
                && let Some(mut parts) = capture(pattern, &finding.what)
            {
                parts.insert(0, about);
                return Self {
                    is_problem,
                    title: fill(title, &parts),
                    meaning: fill(meaning, &parts),
                    who,
                    action,
                };
            }
        }
        Self {
            is_problem,
            title: format!("A check of {about} has a finding"),
            meaning: without_commands(&finding.what),
            who: CUSTOMER,
            action: "Follow the advice under Support in the collector's console.",
        }
    }
}

/// The check and the pattern of its text, the title, the meaning, and who does what.
type FindingWords = ((&'static str, &'static str), &'static str, &'static str, (&'static str, &'static str));

/// The first match counts. `{0}` is what the finding is about, and the pattern's parts follow.
const FINDINGS: &[FindingWords] = &[
    (
        ("size", "* of 1 vote*"),
        "The site has one collector",
        "While its computer is off, no printers are read.",
        (OPTIONAL, "Run three collectors, so that one may fail."),
    ),
    (
        ("size", "all * voters *"),
        "All collectors may be in one place",
        "A power or network failure there would stop all readings.",
        (OPTIONAL, "Spread the collectors over three places."),
    ),
    (
        ("size", "*"),
        "The site depends on one of its collectors",
        "If that one fails, no readings arrive.",
        (OPTIONAL, "Run three collectors, so that any one may fail."),
    ),
    (
        ("quorum", "*"),
        "Too few collectors are connected",
        "No readings arrive until most of them run.",
        (CUSTOMER, "Start all collectors, and check the network between them."),
    ),
    (
        ("members", "drained*"),
        "Collector {0} is drained",
        "It reads no printers, even if the others fail.",
        (DEALER, "Resume it under Collectors when its maintenance is over."),
    ),
    (
        ("members", "*disk*"),
        "The disk of collector {0} is nearly full",
        "It reads no printers until there is room.",
        (CUSTOMER, "Free disk space on that computer."),
    ),
    (
        ("members", "the leader does not hear*"),
        "Collector {0} is offline",
        "The others read its printers if they can reach them.",
        (CUSTOMER, "Start it and check its firewall, or remove it if it is gone for good."),
    ),
    (
        ("reach", "this node does not reach itself*"),
        "Collector {0} cannot reach its own address",
        "This is harmless as long as the other collectors reach it.",
        (OPTIONAL, "Check the address that it announces."),
    ),
    (
        ("reach", "*"),
        "Collector {0} is offline",
        "The others read its printers if they can reach them.",
        (CUSTOMER, "Start it and check its firewall, or remove it if it is gone for good."),
    ),
    (
        ("lag", "*"),
        "Collector {0} is behind the others",
        "It cannot take over quickly if another one fails.",
        (CUSTOMER, "Check its disk and its network connection."),
    ),
    (
        ("timing", "*"),
        "A collector's disk or network is slow",
        "If a collector fails, the others take longer to take over.",
        (CUSTOMER, "Move Quire's data to a faster disk, or check the network between the collectors."),
    ),
    (
        ("version", "it runs *, and *"),
        "Collector {0} has just changed to version {1}",
        "The list of collectors will show that soon.",
        ("", ""),
    ),
    (
        ("version", "*"),
        "The collectors run different versions",
        "New functions wait until all are updated: {1}.",
        (DEALER, "Roll out the latest release under Updates."),
    ),
    (
        ("clock", "its clock is * by the time*"),
        "The clock of collector {0} is {1}",
        "Readings may be billed in the wrong period.",
        (CUSTOMER, "Turn on time synchronisation on every collector."),
    ),
    (
        ("clock", "the Web Admin's clock is * by *"),
        "The Web Admin's clock is {1}, compared with the site's",
        "Readings are billed by the site's time.",
        (CUSTOMER, "Check the collector's clock. If it is right, your server's clock is wrong."),
    ),
    (
        ("clock", "*"),
        "A collector's clock is wrong",
        "Readings may be billed in the wrong period.",
        (CUSTOMER, "Set the clock, and turn on time synchronisation."),
    ),
    (
        ("upstream", "*"),
        "The collector was put back to an earlier state",
        "No readings are lost, but later changes to settings and device names are.",
        (DEALER, "Check the site's settings."),
    ),
    (
        ("spool", "*were dropped*"),
        "A collector has dropped readings",
        "It was cut off from the others for too long. The next reading has the current meters.",
        (CUSTOMER, "Check the network between the collectors."),
    ),
    (
        ("spool", "*"),
        "Many readings wait on a collector",
        "It drops some if this goes on.",
        (CUSTOMER, "Start all collectors, and check the network between them."),
    ),
    (
        ("database", "*"),
        "A collector cannot read its database",
        "Readings may stop.",
        (CUSTOMER, "Check its disk, and set the collector up again."),
    ),
    (
        ("certificates", "it runs out at *"),
        "A certificate expires on {1:time}",
        "After that, a collector may be unable to connect.",
        (
            CUSTOMER,
            "Start all collectors. If this stays, follow the advice under Support in the collector's console.",
        ),
    ),
    (
        ("certificates", "it ran out at *"),
        "A certificate expired on {1:time}",
        "A collector may be unable to connect.",
        (
            CUSTOMER,
            "Start all collectors. If this stays, follow the advice under Support in the collector's console.",
        ),
    ),
    (
        ("certificates", "*"),
        "A certificate is not valid",
        "A collector may be unable to connect.",
        (CUSTOMER, "Check the clock, and follow the advice under Support in the collector's console."),
    ),
    (
        ("rotation", "*, and waits for *"),
        "The site is changing its keys",
        "The change waits for {2}.",
        (CUSTOMER, "Start those collectors, or remove them if they are gone for good."),
    ),
    (("rotation", "*"), "The site is changing its keys", "Readings go on meanwhile.", ("", "")),
    (
        ("dns", "DNS is slow*"),
        "The site's name server is slow",
        "The collector notices changed addresses late.",
        (CUSTOMER, "Repair or remove the name server that does not answer."),
    ),
    (
        ("dns", "*"),
        "The name {0} cannot be looked up",
        "The collector uses the last address that it knows, if any.",
        (CUSTOMER, "Check the name and the collector's name servers."),
    ),
    (
        ("space", "* MiB free*"),
        "A collector has only {1} MiB of disk space left",
        "It stops reading printers when the disk is nearly full.",
        (CUSTOMER, "Free disk space on that computer."),
    ),
    (
        ("space", "*"),
        "A collector's disk has no room for more files, or cannot be read",
        "Readings may stop.",
        (CUSTOMER, "Check the disk, and remove files that are not needed."),
    ),
    (
        ("file-system", "*"),
        "A collector keeps its data on unsuitable storage",
        "Settings and readings not yet uploaded can be lost or exposed.",
        (CUSTOMER, "Move Quire's data to a permanent local disk."),
    ),
    (
        ("data-directory", "*"),
        "A collector's data folder has the wrong access rights",
        "Other users of that computer may be able to read it.",
        (CUSTOMER, "Give only Quire's account access to it."),
    ),
    (
        ("secret-files", "*"),
        "A collector's keys have the wrong access rights",
        "Whoever reads them can pose as the collector.",
        (CUSTOMER, "Give only Quire's account access to them."),
    ),
    (
        ("user", "*"),
        "A collector runs with administrator rights",
        "It does not need them.",
        (OPTIONAL, "Run Quire under an account of its own, as the installer does."),
    ),
    (
        ("open-files", "*"),
        "A collector may be allowed too few connections",
        "Reads can fail at a large site.",
        (CUSTOMER, "Raise the limit of open files for Quire."),
    ),
    (
        ("udp-buffer", "*"),
        "A collector's network buffer is too small",
        "A sweep may miss printers.",
        (
            DEALER,
            "Lower the packet rate in the site's settings, or ask the customer's IT for a larger UDP buffer.",
        ),
    ),
    (
        ("links", "*"),
        "A collector sees no local network",
        "It cannot find networks by itself.",
        (CUSTOMER, "Check that computer's network connection if printers are missing."),
    ),
    (
        ("routes", "*"),
        "A collector has no default gateway",
        "It may not reach printers in other networks.",
        (CUSTOMER, "Check that computer's routes if printers are missing."),
    ),
    (
        ("cups", "*"),
        "A collector cannot ask its print system",
        "Printers on its USB ports may be missing.",
        (CUSTOMER, "Let Quire use CUPS, if printers are attached there."),
    ),
    (
        ("spooler", "*"),
        "A collector cannot ask the Print Spooler",
        "Printers on its USB ports may be missing.",
        (CUSTOMER, "Start the Print Spooler, if printers are attached there."),
    ),
    (
        ("console", "*"),
        "A collector's console is open to the network without encryption",
        "Others on that network could read its login.",
        (CUSTOMER, "Put HTTPS in front of the console, or limit it to that computer."),
    ),
    (
        ("log", "* since the start*"),
        "A collector has logged {1} since it started",
        "The cause may be over already.",
        (DEALER, "If readings are missing, get a support bundle, which has the log."),
    ),
    (
        ("notifications", "* could not be delivered since *: *"),
        "{1} could not be sent to {0}",
        "Sending has failed since {2:time}. {3:why}",
        (DEALER, "Check the alert rule's recipient and the mail server in the site's settings."),
    ),
    (
        ("notifications", "* could not be delivered since *"),
        "{1} could not be sent to {0}",
        "Sending has failed since {2:time}.",
        (DEALER, "Check the alert rule's recipient and the mail server in the site's settings."),
    ),
    (
        ("segments", "no node *"),
        "No collector reaches the network {0}",
        "Its printers are not read.",
        (CUSTOMER, "Give a collector a route to it. If it has no printers, you can remove it instead."),
    ),
    (
        ("segments", "nodes reach their own links*"),
        "The collectors may reach only a part of {0}",
        "Printers in the rest may be missing.",
        (CUSTOMER, "Give a collector a route to the whole network."),
    ),
    (
        ("segments", "*for your decision"),
        "Found networks wait for your decision",
        "They are not searched until then.",
        (DEALER, "Accept or refuse them under Networks."),
    ),
    (
        ("units", "*"),
        "Some address ranges have no collector",
        "Their printers are not read.",
        (DEALER, "Resume a drained collector, or ask the customer's IT to start one that reaches them."),
    ),
    (
        ("sweep", "* rejected the login of *"),
        "{1} in {0} rejected the login",
        "They are not read. The reason for {2}.",
        (DEALER, "Correct the SNMPv3 user in the site's settings. Networks has the addresses."),
    ),
    (
        ("sweep", "* accepted no credential"),
        "{1} in {0} accepted no credential",
        "If they are printers, they are not read.",
        (DEALER, "Ask the customer's IT about the addresses under Networks."),
    ),
    (
        ("sweep", "* could not be read completely"),
        "{1} in {0} could not be read completely",
        "They stopped answering during the read, and are tried again.",
        (CUSTOMER, "If this stays, check the network for packet loss. Networks has the addresses."),
    ),
    (
        ("sweep", "no answer from *"),
        "Nothing answers in {0}",
        "The last sweep asked {1}.",
        (DEALER, "Ask the customer's IT for the network's addresses and credentials, and about firewalls."),
    ),
    (("sweep", "*"), "More networks need attention", "Networks lists all.", ("", "")),
    (
        ("devices", "* of * devices no longer answer; the last answer came at *"),
        "{1} of {2} devices in {0} are silent",
        "The last one answered on {3:time}. They probably have one cause.",
        (
            CUSTOMER,
            "Check their power, the firewall (UDP port 161), and whether their SNMP credentials changed.",
        ),
    ),
    (
        ("devices", "*, and nobody answered SNMP"),
        "No device answers",
        "{1}, and no printer was found.",
        (
            DEALER,
            "Ask the customer's IT for the SNMP credentials, and whether SNMP (UDP port 161) is allowed.",
        ),
    ),
    (
        ("devices", "*, and there is no printer among*"),
        "No printer was found",
        "{1}, and only other devices answered.",
        (DEALER, "Ask the customer's IT which networks have printers, and add them in the site's settings."),
    ),
    (
        ("web-pages", "the web pages of * cannot be read*"),
        "The web pages of {1} cannot be read securely",
        "Values that only those pages have may be missing.",
        (CUSTOMER, "Check the devices that are listed under Support in the collector's console."),
    ),
    (
        ("settings", "*nothing is searched"),
        "The site has no network to search",
        "No printers are found.",
        (DEALER, "Add a network in the site's settings."),
    ),
    (
        ("settings", "this node cannot use them*"),
        "A collector cannot use the site's settings",
        "It may read no printers.",
        (CUSTOMER, "Upgrade that collector, or save the settings again on site."),
    ),
    (
        ("settings", "credentials that were entered on site*"),
        "The customer's credentials are not used everywhere",
        "They are withheld from networks and ports that were added here, so printers may be missing.",
        (DEALER, "Add credentials in the site's settings, or ask the customer's IT to approve your changes."),
    ),
    (
        ("settings", "all of it is excluded"),
        "All of the network {0} is excluded",
        "It is not searched.",
        (DEALER, "Remove the network or the exclusion in the site's settings."),
    ),
    (
        ("settings", "no node stands in its zone *"),
        "The network {0} has no collector",
        "No collector is in its zone, {1}, so its printers are not read.",
        (DEALER, "Correct its zone in the site's settings."),
    ),
    (
        ("settings", "it names no zone*"),
        "The network {0} is listed with and without a zone",
        "Only collectors of the named zones search it.",
        (DEALER, "Give the entry a zone in the site's settings, or remove it."),
    ),
    (
        ("settings", "discovery.rate = 0*"),
        "Sweeps have no speed limit",
        "They can overload a slow network.",
        (DEALER, "Set a packet rate in the site's settings."),
    ),
    (
        ("settings", "its v3 user is protected by *"),
        "An SNMPv3 user is weakly protected",
        "It uses {1}.",
        (CUSTOMER, "Change the printers to SHA-256 and AES where they support it."),
    ),
    (
        ("settings", "no segment that is searched lies in *"),
        "The web login for {1} is not used",
        "No network there is searched.",
        (DEALER, "Correct the login's network in the site's settings."),
    ),
    (
        ("settings", "* is only a part of a unit*"),
        "The choice of a collector for {1} has no effect",
        "It covers only a part of an address range.",
        (DEALER, "Add it as a network of its own in the site's settings."),
    ),
    (
        ("settings", "there is no node *: *"),
        "The settings name a collector that does not exist",
        "The entry for {1} has no effect.",
        (DEALER, "Correct the name in the site's settings."),
    ),
    (
        ("settings", "* in zone*"),
        "The network {0} is not searched everywhere",
        "Printers in another zone may be missing.",
        (DEALER, "Check its zones in the site's settings, and the refused networks under Networks."),
    ),
];
