//! Findings about the nodes as a cluster: quorum, links, clocks and certificates.

use super::DealerText::{self, Finding};
use super::FindingRemedy::{Customer, Dealer, Nothing, Optional};

const NO_QUORUM: DealerText = Finding(
    "Too few collectors are connected",
    "No readings arrive until most of them run.",
    Customer("Start all collectors, and check the network between them."),
);
const NODE_OFFLINE: DealerText = Finding(
    "Collector {about} is offline",
    "The others read its printers if they can reach them.",
    Customer("Start it and check its firewall, or remove it if it is gone for good."),
);
const CLOCK_WRONG: DealerText = Finding(
    "A collector's clock is wrong",
    "Readings may be billed in the wrong period.",
    Customer("Set the clock, and turn on time synchronisation."),
);
const CERTIFICATE_INVALID: DealerText = Finding(
    "A certificate is not valid",
    "A collector may be unable to connect.",
    Customer("Check the clock, and follow the advice under Support in the collector's console."),
);

catalogue! {
    single_node(): "1 of 1 votes: the cluster stops if its only node fails"
        => Finding(
            "The site has one collector",
            "While its computer is off, no printers are read.",
            Optional("Run three collectors, so that one may fail."),
        );
    voters_in_one_zone(voters, zone): "all {voters} voters are in zone {zone}"
        => Finding(
            "All collectors may be in one place",
            "A power or network failure there would stop all readings.",
            Optional("Spread the collectors over three places."),
        );
    majority_in_one_zone(most, voters, zone): "{most} of {voters} voters are in zone {zone}: the cluster stops if that zone fails"
        => Finding(
            "Most collectors are in one place",
            "A power or network failure there would stop all uploads.",
            Optional("Spread the collectors over three places."),
        );
    too_few_voters(voters, nodes): "{voters} of {nodes}: the cluster stops if one voting node fails"
        => Finding(
            "The site depends on one of its collectors",
            "If that one fails, no readings arrive.",
            Optional("Run three collectors, so that any one may fail."),
        );
    no_quorum(voters): "no leader has a majority of {voters}: sweeps, changes and uploads have stopped"
        => NO_QUORUM;
    node_stopped(reason): "this node has stopped: {reason}"
        => NO_QUORUM;
    node_never_reached():
        "no member has reached this node since it joined, so it has none of the cluster's data yet"
        => NO_QUORUM;
    node_drained(): "drained: it has no work"
        => Finding(
            "Collector {about} is drained",
            "It reads no printers, even if the others fail.",
            Dealer("Resume it under Collectors when its maintenance is over."),
        );
    node_disk_full(trouble): "{trouble}: it collects nothing"
        => Finding(
            "The disk of collector {about} is nearly full",
            "It reads no printers until there is room.",
            Customer("Free disk space on that computer."),
        );
    node_offline(zone): "the leader does not hear it (zone {zone})"
        => NODE_OFFLINE;
    node_stalled(reason): "it is stalled: {reason}"
        => Finding(
            "Collector {about} is stalled",
            "It answers, but does no work. The others read its printers if they can reach them.",
            Customer("Follow the advice under Support in that collector's console."),
        );
    own_address_unreachable(address, error): "this node does not reach itself at {address}: {error}"
        => Finding(
            "Collector {about} cannot reach its own address",
            "This is harmless as long as the other collectors reach it.",
            Optional("Check the address that it announces."),
        );
    node_unreachable(address, error): "{address}: {error}"
        => NODE_OFFLINE;
    link_blocked(from, to): "{from} cannot connect to {to}"
        => Finding(
            "Collector {from} cannot connect to {to}",
            "The site may stop if another collector fails.",
            Customer("Let the connection pass every firewall between them."),
        );
    large_packets_lost(direction): "large packets {direction} are lost"
        => Finding(
            "Large packets {direction} are lost",
            "Readings may be delayed.",
            Customer("Check the MTU of the network or tunnel between the two collectors."),
        );
    readings_overdue(detail): "{detail}"
        => Finding(
            "Readings are overdue",
            "{detail:sentence}",
            Dealer("Solve the other problems first. If there are none, raise the packet rate or read less \
                    often."),
        );
    node_lags(entries): "it is {entries} entries behind the leader"
        => Finding(
            "Collector {about} is behind the others",
            "It cannot take over quickly if another one fails.",
            Customer("Check its disk and its network connection."),
        );
    node_catching_up(progress): "it is catching up: {progress}"
        => Finding(
            "Collector {about} is catching up",
            "It is receiving the site's data, and cannot take over until it has all of it.",
            Nothing,
        );
    node_problem(detail): "{detail}"
        => Finding(
            "Collector {about} needs attention",
            "{detail:sentence}",
            Customer("Follow the advice under Support in that collector's console."),
        );
    heartbeat_timing(beat_ms, silence_ms, disk):
        "heartbeats every {beat_ms} ms, a node that does not answer counts as offline within {silence_ms} \
         ms; {disk}"
        => Finding(
            "A collector's disk or network is slow",
            "If a collector fails, the others take longer to take over.",
            Customer("Move Quire's data to a faster disk, or check the network between the collectors."),
        );
    version_changed(version, known): "it runs {version}, and the member list still shows {known}"
        => Finding(
            "Collector {about} has just changed to version {version}",
            "The list of collectors will show that soon.",
            Nothing,
        );
    versions_differ(versions): "{versions}"
        => Finding(
            "The collectors run different versions",
            "New functions wait until all are updated: {versions}.",
            Dealer("Roll out the latest release under Updates."),
        );
    node_clock_off(offset): "its clock is {offset} by the time of this node"
        => Finding(
            "The clock of collector {about} is {offset}",
            "Readings may be billed in the wrong period.",
            Customer("Turn on time synchronisation on every collector."),
        );
    web_admin_clock_off(offset):
        "the Web Admin's clock is {offset} by the leader's: one of the two is wrong, and readings are \
         billed by the leader's"
        => Finding(
            "The Web Admin's clock is {offset}, compared with the site's",
            "Readings are billed by the site's time.",
            Customer("Check the collector's clock. If it is right, your server's clock is wrong."),
        );
    clock_wrong(now): "this machine's clock is wrong: it shows {now}"
        => CLOCK_WRONG;
    web_admin_certificate_expired(url, reason): "{url} is not connected: {reason}"
        => CLOCK_WRONG;
    site_restored(url, detail): "{url} is connected: {detail}"
        => Finding(
            "The collector was put back to an earlier state",
            "No readings are lost, but later changes to settings and device names are.",
            Dealer("Check the site's settings."),
        );
    spool_overflowed(waiting, dropped): "{waiting}, {dropped} were dropped since the start"
        => Finding(
            "A collector has dropped readings",
            "It was cut off from the others for too long. The next reading has the current meters.",
            Customer("Check the network between the collectors."),
        );
    spool_filling(waiting): "{waiting}"
        => Finding(
            "Many readings wait on a collector",
            "It drops some if this goes on.",
            Customer("Start all collectors, and check the network between them."),
        );
    database_unreadable(error): "{error}"
        => Finding(
            "A collector cannot read its database",
            "Readings may stop.",
            Customer("Check its disk, and set the collector up again."),
        );
    certificate_expires(at): "it runs out at {at}"
        => Finding(
            "A certificate expires on {at:time}",
            "After that, a collector may be unable to connect.",
            Customer("Start all collectors. If this stays, follow the advice under Support in the \
                      collector's console."),
        );
    certificate_expired(at): "it ran out at {at}"
        => Finding(
            "A certificate expired on {at:time}",
            "A collector may be unable to connect.",
            Customer("Start all collectors. If this stays, follow the advice under Support in the \
                      collector's console."),
        );
    certificate_invalid(): "it is not readable"
        => CERTIFICATE_INVALID;
    certificate_not_yet_valid(from, now): "it is valid from {from} on, and here it is {now}"
        => CERTIFICATE_INVALID;
    rotation_waits(key, since, nodes): "the {key} is being changed since {since}, and waits for {nodes}"
        => Finding(
            "The site is changing its keys",
            "The change waits for {nodes}.",
            Customer("Start those collectors, or remove them if they are gone for good."),
        );
    rotation_running(key, since): "the {key} is being changed since {since}"
        => Finding(
            "The site is changing its keys",
            "Readings go on meanwhile.",
            Nothing,
        );
}
