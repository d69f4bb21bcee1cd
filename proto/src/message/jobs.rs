//! Results of jobs of any kind, of draining a node, and of reading a device.

use super::DealerText::Text;

catalogue! {
    job_denied(kind): "the site denies `{kind}` jobs in [remote] deny of its settings"
        => Text("The site does not allow this. Only the customer's IT can allow it, in the collector's \
                 settings.");
    search_paused(): "the search is paused: resume it first, under Networks or with `quire sweep --resume`"
        => Text("The search is paused at this site. It must be resumed first.");
    nodes_outdated(): "some nodes of the site run an earlier release: upgrade them first"
        => Text("Some collectors of this site run an earlier release of Quire. Upgrade them first.");
    unknown_request(what): "this version does not know the {what}"
        => Text("This site runs an earlier release of Quire, which cannot do this. Upgrade it first.");
    job_done_before(): "done before the connection was interrupted"
        => Text("The site has done it.");
    node_unknown(node): "the site has no node `{node}`"
        => Text("The site has no collector named {node}.");
    node_ambiguous(node): "several nodes are named `{node}`: the site's admin must rename one"
        => Text("Several collectors are named {node}. The customer's IT must rename one.");
    last_working_node():
        "no other node is working, so no printer would be read: resume or start another one first"
        => Text("No other collector is working, so no printer would be read. Resume another one first, or \
                 ask the customer's IT to start one.");
    node_irreplaceable():
        "no other working node can take over all its networks, so some printers would not be read: only \
         the site's admin can drain it"
        => Text("No other working collector can take over all its networks, so some printers would not be \
                 read. Only the customer's IT can drain it.");
    device_silent_since(device, address, at):
        "device {device} does not answer at {address}: check that it is switched on and connected, and \
         that its SNMP credentials are unchanged. Its last reading is of {at}"
        => Text("The device does not answer at {address}. Ask the customer whether it is on and \
                 connected, and whether its SNMP credentials changed. It was last read on {at:time}.");
    device_silent(device, address):
        "device {device} does not answer at {address}: check that it is switched on and connected, and \
         that its SNMP credentials are unchanged"
        => Text("The device does not answer at {address}. Ask the customer whether it is on and \
                 connected, and whether its SNMP credentials changed.");
    read_timed_out():
        "no reading arrived in time: the device does not answer, or the node that reads it is down or \
         busy"
        => Text("No reading arrived in time: the device does not answer, or its collector is offline or \
                 busy. Try again later.");
    device_displaced(device, answer):
        "device {device} has no address now: another printer {answer}. It was replaced or has moved; a \
         sweep looks for it everywhere"
        => Text("Another printer has this device's address now, so it was replaced or moved. Sweep all \
                 networks to look for it.");
    device_rejects_users(device, address):
        "nobody reads device {device} at {address}: no SNMPv3 user is known that it lets in, and only a \
         sweep tries them: correct the user in the settings, or run `quire sweep`"
        => Text("The device accepts none of the site's SNMPv3 users. Correct the user in the settings, \
                 and then sweep its network.");
    device_excluded(device, address):
        "nobody reads device {device} at {address}: the settings exclude its address"
        => Text("The site's settings exclude the device's address, so it is not read.");
    device_not_searched(device, address):
        "nobody reads device {device} at {address}: its address is in no network that is searched; `quire \
         segments` lists those that were refused"
        => Text("The device is in a network that is not searched. Add or accept it under Networks.");
    device_unassigned(device, address):
        "nobody reads device {device} at {address}: no node can have its address range now; `quire \
         doctor` says why"
        => Text("No collector can read the device's network now. The site's health checks say why.");
    device_without_meters(device): "read device {device}: it reports no meters"
        => Text("The device answers, but reports no meters.");
    read_requested(device): "asked for a read of device {device}"
        => Text("The site reads the device, and sends its meters with the next readings.");
    device_unknown(device): "no device `{device}`"
        => Text("The site does not know this device. It may have been merged or removed: look for it \
                 under Devices.");
    device_ambiguous(name, devices): "`{name}` means several devices: {devices}; name one by its id"
        => Text("Several devices match “{name}”. Open the right one under Devices, and try again there.");
}
