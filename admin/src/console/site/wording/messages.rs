//! Patterns of job results and of the reasons in a site's report, each with its words for a page.

/// The first match counts. A pattern stays for as long as a supported release sends its text.
pub(super) const MESSAGES: &[(&str, &str)] = &[
    // Any job
    (
        "the site denies `*` jobs*",
        "The site does not allow this. Only the customer's IT can allow it, in the collector's settings.",
    ),
    (
        "some nodes of the site run an earlier release*",
        "Some collectors of this site run an earlier release of Quire. Upgrade them first.",
    ),
    (
        "this version does not know the *",
        "This site runs an earlier release of Quire, which cannot do this. Upgrade it first.",
    ),
    ("done before the connection was interrupted", "The site has done it."),
    // Collectors
    ("the site has no node `*`", "The site has no collector named {0}."),
    ("several nodes are named `*`*", "Several collectors are named {0}. The customer's IT must rename one."),
    (
        "no other node is working*",
        "No other collector is working, so no printer would be read. Resume another one first, or ask the \
         customer's IT to start one.",
    ),
    (
        "no other working node can take over*",
        "No other working collector can take over all its networks, so some printers would not be read. Only \
         the customer's IT can drain it.",
    ),
    // Reads
    (
        "device * does not answer at *: check*. Its last reading is of *",
        "The device does not answer at {1}. Ask the customer whether it is on and connected, and whether its \
         SNMP credentials changed. It was last read on {3:time}.",
    ),
    (
        "device * does not answer at *: check*",
        "The device does not answer at {1}. Ask the customer whether it is on and connected, and whether its \
         SNMP credentials changed.",
    ),
    (
        "no reading arrived in time*",
        "No reading arrived in time: the device does not answer, or its collector is offline or busy. Try \
         again later.",
    ),
    (
        "device * has no address now*",
        "Another printer has this device's address now, so it was replaced or moved. Sweep all networks to \
         look for it.",
    ),
    (
        "nobody reads device *: no SNMPv3 user*",
        "The device accepts none of the site's SNMPv3 users. Correct the user in the settings, and then sweep \
         its network.",
    ),
    (
        "nobody reads device *: the settings exclude*",
        "The site's settings exclude the device's address, so it is not read.",
    ),
    (
        "nobody reads device *: its address is in no *",
        "The device is in a network that is not searched. Add or accept it under Networks.",
    ),
    (
        "nobody reads device *",
        "No collector can read the device's network now. The site's health checks say why.",
    ),
    ("read device *: it reports no meters", "The device answers, but reports no meters."),
    (
        "asked for a read of device *",
        "The site reads the device, and sends its meters with the next readings.",
    ),
    (
        "no device `*",
        "The site does not know this device. It may have been merged or removed: look for it under Devices.",
    ),
    (
        "`*` means several devices*",
        "Several devices match “{0}”. Open the right one under Devices, and try again there.",
    ),
    // Networks
    ("no segment is searched yet*", "The site has no network to sweep. Add one in its settings."),
    ("no segment `*` is searched*", "The site does not search {0}. Add or accept it under Networks first."),
    ("no node found *: *", "No collector has found {0}. To search it, add it in the site's settings."),
    (
        "* holds * addresses: add --confirm-large*",
        "{0} has {1} addresses. Accept it under Networks, and confirm its size.",
    ),
    (
        "the settings exclude *, which always wins*",
        "The site's settings exclude {0}. Remove the exclusion first.",
    ),
    (
        "accepted segment *; credentials that were entered on site*",
        "The network is searched, but without the credentials that the customer entered. Add credentials in \
         the site's settings, or ask the customer's IT to accept the network too.",
    ),
    ("accepted segment *", "The network is searched from now on."),
    ("refused segment *", "The network is not searched."),
    ("took back the decision on *", "The site's settings decide again whether it is searched."),
    ("swept", "A collector found it, and searches it."),
    ("swept: the settings name it", "It is in the site's settings."),
    (
        "swept in one of several zones*",
        "It exists in several zones, and is searched in one. Add it for each zone in the settings.",
    ),
    ("not swept: IPv6*", "In an IPv6 network, only devices that the collector has seen are asked."),
    ("not swept: larger than*", "It is too large to be searched without your decision."),
    ("not swept: not a private*", "It has public addresses, which may not be the customer's."),
    ("not swept: excluded", "The site's settings exclude it."),
    ("not swept: its last router*", "Its router does not answer, so its distance is not known."),
    ("not swept: waits for a decision", "Accept it to search it for printers."),
    ("not swept: in a segment that was refused", "It is part of a network that was refused."),
    ("not swept: further away*", "It lies behind more routers than the settings allow."),
    ("decided by web admin (*)", "Decided by {0}."),
    // Duplicates
    ("serial * is shown by several machines*", "Several printers report the serial number {0}."),
    ("serial * is shown by two cards*", "Two network cards report the serial number {0}."),
    ("card * was seen with several serials", "The MAC address {0} was seen with several serial numbers."),
    ("different models show it", "They are different models, so they are listed separately."),
    ("cards with different counters show it*", "Their meters differ, so they are listed separately."),
    (
        "more cards than a device has*",
        "They have more network cards than one printer has, so they are listed separately.",
    ),
    (
        "taken for a wired and a wireless face*",
        "They are listed as one printer with a wired and a wireless connection, but no meters confirm that. \
         Split the device if it is two printers.",
    ),
    (
        "a card that moved*",
        "A network card was moved, a print server has several printers, or a printer got a new serial number. \
         Merge them only if they are one printer.",
    ),
    ("merged devices *", "Merged two devices into one."),
    ("split * from device *", "Split one device into two."),
    ("settled * as it stands*", "Kept possible duplicates as they are."),
    ("took back *: merged devices *", "The merge is undone: they are two devices again."),
    ("took back *: split *", "The split is undone: they are one device again."),
    ("took back *: settled *", "The devices are listed for review again."),
    (
        "no decision * is in force*",
        "This decision is no longer in force. Duplicates lists those that can be undone.",
    ),
    ("no case `*", "These devices no longer wait for a review."),
    ("device * has no evidence *", "The device has never reported this serial number or MAC address."),
    (
        "every reading of device *",
        "Every reading of the device has this serial number or MAC address. Choose one that only one of the \
         two printers has.",
    ),
    // Profiles
    (
        "put script `*` version *, on trial on node `*`",
        "Collector {2} tries the profile “{0}” first. If it works, all collectors use it.",
    ),
    ("put script `*` version *", "The site has the profile “{0}” now."),
    ("took back script `*` version *", "The trial of the profile “{0}” has stopped."),
    ("the trial was stopped by *", "Stopped by {0}."),
    ("script `*` is not on trial", "The profile “{0}” is no longer on trial."),
    ("removed script `*`", "The site no longer has the profile “{0}”."),
    ("no script `*` was put", "The site does not have the profile “{0}”."),
    ("script `*` is in force already", "The profile “{0}” is in use already."),
    ("script `*` is on trial already", "The profile “{0}” is on trial already."),
    ("there are * scripts already*", "The site has {0} profiles, which is the limit. Remove one first."),
    (
        "* of * runs failed, of the one before * of *",
        "{0} of {1} runs failed. With the version before, it was {2} of {3}.",
    ),
    // Updates
    ("it is offline, and is updated*", "The site is overdue, and is updated when it is back."),
    ("the site has gone offline since*", "The site is overdue since the update."),
    ("* offline or without a meter since*", "{0} silent or without a meter since the update."),
    (
        "node * has not opted in*",
        "Collector {0} does not allow updates. The customer's IT must turn them on there.",
    ),
    (
        "updates are not enabled on node `*`*",
        "Collector {0} does not allow updates. The customer's IT must turn them on there.",
    ),
    (
        "its release cannot update itself*",
        "Its release cannot update itself. The customer's IT must upgrade it by hand once.",
    ),
    ("its settings deny updates*", "The site does not allow updates. Only the customer's IT can allow them."),
    (
        "the site now denies `update` jobs*",
        "The site no longer allows updates. Only the customer's IT can allow them.",
    ),
    (
        "node `*` is offline, and the cluster needs it*",
        "Collector {0} is offline, and is needed while another one restarts. The customer's IT must start it.",
    ),
    (
        "node `*` reported no result*",
        "Collector {0} has reported no result. The customer's IT must check that it runs.",
    ),
    (
        "node `*` *: its updater does not answer*",
        "The update service on collector {0} does not answer. The customer's IT must start it.",
    ),
    (
        "node `*` rolled release * back: *rejoined the cluster*",
        "Collector {0} went back from release {1}, because it did not reconnect to the site's collectors.",
    ),
    ("node `*` rolled release * back: *", "Collector {0} went back from release {1}. {2:why}"),
    ("node `*` *: *", "Collector {0} {1}. {2:why}"),
    ("node `*` *", "Collector {0} {1}."),
    ("node * runs *: roll out * first", "Collector {0} runs {1}. Roll out {2} first."),
    ("on node `*`", "On collector {0}."),
    ("every node runs release *", "Every collector runs release {0}."),
    (
        "release * has no file for *, which node `*` needs",
        "Release {0} has no file for {1}, which collector {2} needs. The server's admin must add it.",
    ),
    ("release `*` *: add it with *", "Release {0} {1}. The server's admin must add it."),
];
