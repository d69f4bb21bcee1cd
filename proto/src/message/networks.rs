//! Results of jobs on networks, and the reasons why a found network is searched or is not.

use super::DealerText::Text;

catalogue! {
    sweep_requested(ranges): "asked for a sweep of {ranges}"
        => Text("The sweep has started.");
    nothing_to_sweep(): "no network is searched yet: name some in [discovery]"
        => Text("The site has no network to sweep. Add one in its settings.");
    network_not_searched(network): "no network `{network}` is searched: `quire units` lists those that are"
        => Text("The site does not search {network}. Add or accept it under Networks first.");
    network_not_found(network): "no node found {network}"
        => Text("No collector has found {network}. To search it, add it in the site's settings.");
    network_needs_confirmation(network, count):
        "{network} holds {count} addresses: add --confirm-large if you mean it"
        => Text("{network} has {count} addresses. Accept it under Networks, and confirm its size.");
    network_excluded(network):
        "the settings exclude {network}, which always wins: take it out of [discovery] exclude first"
        => Text("The site's settings exclude {network}. Remove the exclusion first.");
    network_accepted_without_credentials(accepted, warning): "{accepted}; {warning}"
        => Text("The network is searched, but without the credentials that the customer entered. Add \
                 credentials in the site's settings, or ask the customer's IT to accept the network too.");
    network_accepted(network, zones): "accepted network {network} in zone {zones}"
        => Text("The network is searched from now on.");
    network_refused(network, zones): "refused network {network} in zone {zones}"
        => Text("The network is not searched.");
    network_reset(network, zones): "took back the decision on network {network} in zone {zones}"
        => Text("The site's settings decide again whether it is searched.");
    network_decided(by): "decided by {by}"
        => Text("Decided by {by:actor}.");
    swept_as_found(): "swept"
        => Text("A collector found it, and searches it.");
    swept_as_configured(): "swept: the settings name it"
        => Text("It is in the site's settings.");
    swept_in_one_zone(): "swept in one of several zones: name the zone of each in the settings"
        => Text("It exists in several zones, and is searched in one. Add it for each zone in the \
                 settings.");
    unswept_ipv6(): "not swept: IPv6, only its known neighbours are asked"
        => Text("In an IPv6 network, only devices that the collector has seen are asked.");
    unswept_too_large(): "not swept: larger than a /12, name it to sweep it"
        => Text("It is too large to be searched without your decision.");
    unswept_public(): "not swept: not a private prefix, name it to sweep it"
        => Text("It has public addresses, which may not be the customer's.");
    unswept_excluded(): "not swept: excluded"
        => Text("The site's settings exclude it.");
    unswept_distance_unknown(): "not swept: its last router does not answer"
        => Text("Its router does not answer, so its distance is not known.");
    unswept_undecided(): "not swept: waits for a decision"
        => Text("Accept it to search it for printers.");
    unswept_refused(): "not swept: in a network that was refused"
        => Text("It is part of a network that was refused.");
    unswept_too_far(): "not swept: further away than `hops`"
        => Text("It lies behind more routers than the settings allow.");
    unswept_heard(): "not swept: a printer announced itself there"
        => Text("A printer announced itself there. Accept the network to read it.");
}
