//! Findings about networks, sweeps, devices, notifications and settings.

use super::DealerText::{self, Finding};
use super::FindingRemedy::{Customer, Dealer, Nothing, Optional};

const NETWORK_UNREACHABLE: DealerText = Finding(
    "No collector reaches the network {about}",
    "Its printers are not read.",
    Customer("Give a collector a route to it. If it has no printers, you can remove it instead."),
);
const NETWORKS_UNDECIDED: DealerText = Finding(
    "Found networks wait for your decision",
    "They are not searched until then.",
    Dealer("Accept or refuse them under Networks."),
);
const RANGES_UNASSIGNED: DealerText = Finding(
    "Some address ranges have no collector",
    "Their printers are not read.",
    Dealer("Resume a drained collector, or ask the customer's IT to start one that reaches them."),
);
const NO_NETWORKS: DealerText = Finding(
    "The site has no network to search",
    "No printers are found.",
    Dealer("Add a network in the site's settings."),
);
const NETWORK_IN_SEVERAL_ZONES: DealerText = Finding(
    "The network {about} is not searched everywhere",
    "Printers in another zone may be missing.",
    Dealer("Check its zones in the site's settings, and the refused networks under Networks."),
);

catalogue! {
    notifications_failed(alerts, since, reason): "{alerts} could not be delivered since {since}: {reason}"
        => Finding(
            "{alerts} could not be sent to {about}",
            "Sending has failed since {since:time}. {reason:sentence}",
            Dealer("Check the alert rule's recipient and the mail server in the site's settings."),
        );
    notifications_overdue(alerts, since): "{alerts} could not be delivered since {since}"
        => Finding(
            "{alerts} could not be sent to {about}",
            "Sending has failed since {since:time}.",
            Dealer("Check the alert rule's recipient and the mail server in the site's settings."),
        );
    network_unreachable(): "no node reaches it"
        => NETWORK_UNREACHABLE;
    network_unreachable_in_zone(zone): "no node of zone {zone} reaches it"
        => NETWORK_UNREACHABLE;
    network_partly_reachable(): "nodes reach their own links or other parts of it, and may have no route to the rest"
        => Finding(
            "The collectors may reach only a part of {about}",
            "Printers in the rest may be missing.",
            Customer("Give a collector a route to the whole network."),
        );
    networks_undecided(count):
        "{count} networks that were found are not searched: they wait for your decision"
        => NETWORKS_UNDECIDED;
    network_undecided(): "1 network that was found is not searched: it waits for your decision"
        => NETWORKS_UNDECIDED;
    ranges_unassigned(count): "{count} address ranges have no node"
        => RANGES_UNASSIGNED;
    range_unassigned(): "1 address range has no node"
        => RANGES_UNASSIGNED;
    login_rejected(devices, reason): "{devices} rejected the login of {reason}"
        => Finding(
            "{devices} in {about} rejected the login",
            "They are not read. The reason for {reason}.",
            Dealer("Correct the SNMPv3 user in the site's settings. Networks has the addresses."),
        );
    credentials_needed(devices): "{devices} accepted no credential"
        => Finding(
            "{devices} in {about} accepted no credential",
            "If they are printers, they are not read.",
            Dealer("Ask the customer's IT about the addresses under Networks."),
        );
    reads_incomplete(devices): "{devices} could not be read completely"
        => Finding(
            "{devices} in {about} could not be read completely",
            "They stopped answering during the read, and are tried again.",
            Customer("If this stays, check the network for packet loss. Networks has the addresses."),
        );
    network_silent(addresses): "no answer from {addresses}"
        => Finding(
            "Nothing answers in {about}",
            "The last sweep asked {addresses}.",
            Dealer("Ask the customer's IT for the network's addresses and credentials, and about \
                    firewalls."),
        );
    network_doubt(evidence): "{evidence}"
        => Finding(
            "Printers may be missing in {about}",
            "{evidence}",
            Dealer("Coverage has the remedy."),
        );
    printers_lost(evidence): "{evidence}"
        => Finding(
            "Printers in {about} no longer answer",
            "{evidence}",
            Customer("Check what has changed in that network. Coverage has the remedy."),
        );
    findings_omitted(findings): "{findings} left out"
        => Finding(
            "More networks need attention",
            "Networks lists all.",
            Nothing,
        );
    devices_silent(silent, known, at):
        "{silent} of {known} devices no longer answer; the last answer came at {at}"
        => Finding(
            "{silent} of {known} devices in {about} are silent",
            "The last one answered on {at:time}. They probably have one cause.",
            Customer("Check their power, the firewall (UDP port 161), and whether their SNMP credentials \
                      changed."),
        );
    only_reader(name, printers): "only {name} reaches {printers}"
        => Finding(
            "Only collector {name} reaches {printers}",
            "If it fails, no other collector can take over there.",
            Optional("Let a second collector reach these printers."),
        );
    only_reader_away(name, printers): "only {name} reaches {printers}, and it is not collecting"
        => Finding(
            "No working collector reaches {printers}",
            "Only collector {name} does, and it is offline, drained or unable to read.",
            Customer("Start or resume the collector. The start page of any collector's console leads to \
                      the printers."),
        );
    no_snmp_answer(searched): "{searched}, and nobody answered SNMP"
        => Finding(
            "No device answers",
            "{searched}, and no printer was found.",
            Dealer("Ask the customer's IT for the SNMP credentials, and whether SNMP (UDP port 161) is \
                    allowed."),
        );
    no_printer_found(searched, answered):
        "{searched}, and there is no printer among the {answered} that answered"
        => Finding(
            "No printer was found",
            "{searched}, and only other devices answered.",
            Dealer("Ask the customer's IT which networks have printers, and add them in the site's \
                    settings."),
        );
    web_logins_failed(printers): "the web login has failed at {printers}, and is not repeated"
        => Finding(
            "The web login has failed at {printers}",
            "It is not repeated, so that the account is not locked. Values behind the login are missing.",
            Customer("Correct the web login, or allow one more attempt under Approvals in the collector's console."),
        );
    request_list_waiting(profile, id): "profile `{profile}` waits for the approval of its request list {id}"
        => Finding(
            "The profile “{profile}” waits for the site's approval",
            "It sends nothing until its request list {id} is approved.",
            Customer("Review the list under Approvals in the collector's console."),
        );
    web_pages_unreadable(devices, ids):
        "the web pages of {devices} cannot be read over TLS, so values may be missing: {ids} (`quire \
         device show ID`)"
        => Finding(
            "The web pages of {devices} cannot be read securely",
            "Values that only those pages have may be missing.",
            Customer("Check the devices that are listed under Support in the collector's console."),
        );
    cable_meters_unreadable(devices, ids):
        "no meter can be read over the cable of {devices}: {ids} (`quire device show ID`)"
        => Finding(
            "No meter can be read from {devices} on a collector's own ports",
            "Their pages are not counted.",
            Dealer("Type in their meters, or ask the customer's IT for the fix under Support in the \
                    collector's console."),
        );
    no_networks(): "they set neither networks nor `hops`: nothing is searched"
        => NO_NETWORKS;
    no_settings(): "none were applied: nothing is searched"
        => NO_NETWORKS;
    settings_unusable(error): "this node cannot use them: {error}"
        => Finding(
            "A collector cannot use the site's settings",
            "It may read no printers.",
            Customer("Upgrade that collector, or save the settings again on site."),
        );
    credentials_withheld(place): "credentials that were entered on site are not offered {place}"
        => Finding(
            "The customer's credentials are not used everywhere",
            "They are withheld from networks and ports that were added here, so printers may be missing.",
            Dealer("Add credentials in the site's settings, or ask the customer's IT to approve your \
                    changes."),
        );
    network_wholly_excluded(): "all of it is excluded"
        => Finding(
            "All of the network {about} is excluded",
            "It is not searched.",
            Dealer("Remove the network or the exclusion in the site's settings."),
        );
    zone_settings_unused(zone): "no node stands in the zone {zone}, so its [[zone]] has no effect"
        => Finding(
            "The settings of the zone {zone} have no effect",
            "No collector is in that zone, so its search hours, time zone and rate apply nowhere.",
            Dealer("Correct the zone's name in the site's settings."),
        );
    zone_without_node(zone): "no node stands in its zone {zone}"
        => Finding(
            "The network {about} has no collector",
            "No collector is in its zone, {zone}, so its printers are not read.",
            Dealer("Correct its zone in the site's settings."),
        );
    network_shadowed():
        "it names no zone, and networks with a zone cover all of it: only nodes of those zones search it"
        => Finding(
            "The network {about} is listed with and without a zone",
            "Only collectors of the named zones search it.",
            Dealer("Give the entry a zone in the site's settings, or remove it."),
        );
    discovery_paused(): "the search is paused, so new and moved printers are not found"
        => Finding(
            "The search is paused",
            "Known printers are still read, but new and moved ones are not found.",
            Dealer("Resume it under Networks. If it was paused on site, ask the customer's IT."),
        );
    rate_unlimited(): "discovery.rate = 0: sweeps have no packet rate limit"
        => Finding(
            "Sweeps have no speed limit",
            "They can overload a slow network.",
            Dealer("Set a packet rate in the site's settings."),
        );
    snmp_user_weak(protocols): "its v3 user is protected by {protocols}"
        => Finding(
            "An SNMPv3 user is weakly protected",
            "It uses {protocols}.",
            Customer("Change the printers to SHA-256 and AES where they support it."),
        );
    credential_zone_unused(zone): "no node is in its zone {zone}, so this SNMP credential is never sent"
        => Finding(
            "An SNMP credential is not used",
            "No collector is in its zone, {zone}.",
            Dealer("Correct the credential's zone in the site's settings."),
        );
    credential_network_unused(networks):
        "no address in {networks} is searched, so this SNMP credential is not sent there"
        => Finding(
            "An SNMP credential is limited to a network that is not searched",
            "No address in {networks} is searched.",
            Dealer("Correct the credential's networks in the site's settings."),
        );
    credential_scope_useless(number):
        "its scope has no effect, because snmp[{number}] sends the same credential to more addresses"
        => Finding(
            "The limit on an SNMP credential has no effect",
            "Credential {number} is the same, and is sent to more addresses.",
            Customer("Limit that credential too, or remove it."),
        );
    web_login_unused(network): "no network that is searched lies in {network}"
        => Finding(
            "The web login for {network} is not used",
            "No network there is searched.",
            Dealer("Correct the login's network in the site's settings."),
        );
    placement_too_small(network):
        "{network} is only a part of an address range, and address ranges are placed whole: it has no \
         effect"
        => Finding(
            "The choice of a collector for {network} has no effect",
            "It covers only a part of an address range.",
            Dealer("Add it as a network of its own in the site's settings."),
        );
    placement_node_unknown(node): "there is no node {node}: that part of it has no effect"
        => Finding(
            "The settings name a collector that does not exist",
            "The entry for {node} has no effect.",
            Dealer("Correct the name in the site's settings."),
        );
    network_in_several_zones(zones): "is in zones {zones}, and only one of them is searched"
        => NETWORK_IN_SEVERAL_ZONES;
    networks_in_several_zones(zones): "are in zones {zones}, and only one of them is searched"
        => NETWORK_IN_SEVERAL_ZONES;
    network_refused_in_zone(zone, refused): "is not searched in zone {zone}, where {refused} was refused"
        => NETWORK_IN_SEVERAL_ZONES;
}
