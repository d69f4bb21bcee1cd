//! Findings about the computer that a node runs on. `quire-platform` words each `detail` for the operating system.

use super::DealerText::{self, Finding};
use super::FindingRemedy::{Customer, Dealer, Optional};

const DISK_UNUSABLE: DealerText = Finding(
    "A collector's disk has no room for more files, or cannot be read",
    "Readings may stop.",
    Customer("Check the disk, and remove files that are not needed."),
);
const NO_LOCAL_NETWORK: DealerText = Finding(
    "A collector sees no local network",
    "It cannot find networks by itself.",
    Customer("Check that computer's network connection if printers are missing."),
);

catalogue! {
    dns_slow(names, seconds): "DNS is slow: looking up {names} takes {seconds} s or more"
        => Finding(
            "The site's name server is slow",
            "The collector notices changed addresses late.",
            Customer("Repair or remove the name server that does not answer."),
        );
    dns_failed(error, effect): "the DNS lookup failed: {error}. {effect}"
        => Finding(
            "The name {about} cannot be looked up",
            "The collector uses the last address that it knows, if any.",
            Customer("Check the name and the collector's name servers."),
        );
    backup_failed(error): "the daily backup failed: {error}"
        => Finding(
            "A collector's daily backup failed",
            "After the loss of all collectors, recent settings would be missing.",
            Customer("Check the free space and the permissions of the backup folder."),
        );
    template_failed(error): "an option of this node does not work: {error}"
        => Finding(
            "A start option of a collector does not work",
            "The collector may not be set up, or repair itself, automatically.",
            Customer("Correct the options with which that computer was installed."),
        );
    data_set_aside(folder): "this node has joined again, and {folder} holds its former data"
        => Finding(
            "A collector has repaired itself",
            "Its former data still takes disk space.",
            Optional("The customer can delete that folder."),
        );
    disk_space(free, database): "{free} MiB free, the database has {database} MiB"
        => Finding(
            "A collector has only {free} MiB of disk space left",
            "It stops reading printers when the disk is nearly full.",
            Customer("Free disk space on that computer."),
        );
    disk_unusable(path, error): "{path}: {error}"
        => DISK_UNUSABLE;
    inodes_low(inodes): "{inodes} inodes are free"
        => DISK_UNUSABLE;
    file_system_unsuitable(detail): "{detail}"
        => Finding(
            "A collector keeps its data on unsuitable storage",
            "Settings and readings not yet uploaded can be lost or exposed.",
            Customer("Move Quire's data to a permanent local disk."),
        );
    data_directory_access(detail): "{detail}"
        => Finding(
            "A collector's data folder has the wrong access rights",
            "Other users of that computer may be able to read it.",
            Customer("Give only Quire's account access to it."),
        );
    secret_file_access(detail): "{detail}"
        => Finding(
            "A collector's keys have the wrong access rights",
            "Whoever reads them can pose as the collector.",
            Customer("Give only Quire's account access to them."),
        );
    privileged_user(detail): "{detail}"
        => Finding(
            "A collector runs with administrator rights",
            "It does not need them.",
            Optional("Run Quire under an account of its own, as the installer does."),
        );
    open_files_low(detail): "{detail}"
        => Finding(
            "A collector may be allowed too few connections",
            "Reads can fail at a large site.",
            Customer("Raise the limit of open files for Quire."),
        );
    udp_buffer_small(given, needed): "sockets get {given} KiB; discovery.rate needs {needed} KiB"
        => Finding(
            "A collector's network buffer is too small",
            "A sweep may miss printers.",
            Dealer("Lower the packet rate in the site's settings, or ask the customer's IT for a larger \
                    UDP buffer."),
        );
    ping_not_allowed(): "this process may not ping, so the parts of a large network that are in use may be found later"
        => Finding(
            "A collector may not send pings",
            "The first search of a large network may take longer to find its printers.",
            Dealer("List the networks in use in the site's settings, or ask the customer's IT to allow ping."),
        );
    no_udp_socket(error): "cannot open a UDP socket: {error}"
        => Finding(
            "A collector cannot open a network socket",
            "It may read no printers.",
            Customer("Check the limits of Quire's process."),
        );
    no_local_network(): "no network interface that could reach a printer is up"
        => NO_LOCAL_NETWORK;
    links_unknown(): "this process cannot list the network interfaces"
        => NO_LOCAL_NETWORK;
    no_default_route(): "no default route"
        => Finding(
            "A collector has no default gateway",
            "It may not reach printers in other networks.",
            Customer("Check that computer's routes if printers are missing."),
        );
    cups_unavailable(detail): "{detail}"
        => Finding(
            "A collector cannot ask its print system",
            "Printers on its USB ports may be missing.",
            Customer("Let Quire use CUPS, if printers are attached there."),
        );
    spooler_unavailable(detail): "{detail}"
        => Finding(
            "A collector cannot ask the Print Spooler",
            "Printers on its USB ports may be missing.",
            Customer("Start the Print Spooler, if printers are attached there."),
        );
    console_unencrypted(address):
        "{address} is open to other machines over plain HTTP, so tokens are not encrypted"
        => Finding(
            "A collector's console is open to the network without encryption",
            "Others on that network could read its login.",
            Customer("Put HTTPS in front of the console, or limit it to that computer."),
        );
    errors_logged(errors, last): "{errors} since the start, the last: {last}"
        => Finding(
            "A collector has logged {errors} since it started",
            "The cause may be over already.",
            Dealer("If readings are missing, get a support bundle, which has the log."),
        );
}
