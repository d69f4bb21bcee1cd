//! Messages about possible duplicates, and about the decisions on them.

use super::DealerText::Text;

catalogue! {
    serial_shared(serial): "serial {serial} is shown by several machines, so it tells none of them"
        => Text("Several printers report the serial number {serial}.");
    serial_on_two_cards(serial): "serial {serial} is shown by two cards at the same time"
        => Text("Two network cards report the serial number {serial}.");
    card_with_several_serials(mac): "card {mac} was seen with several serials"
        => Text("The MAC address {mac} was seen with several serial numbers.");
    models_differ(): "different models show it"
        => Text("They are different models, so they are listed separately.");
    counters_differ(): "cards with different counters show it at the same time"
        => Text("Their meters differ, so they are listed separately.");
    too_many_cards(): "more cards than a device has show it at the same time"
        => Text("They have more network cards than one printer has, so they are listed separately.");
    wired_and_wireless():
        "taken for a wired and a wireless face of one device, but no counters of both are there to tell; \
         `quire split` makes two of it"
        => Text("They are listed as one printer with a wired and a wireless connection, but no meters \
                 confirm that. Split the device if it is two printers.");
    card_moved():
        "a card that moved, a print server with several devices, or a device that got another serial; \
         `quire merge` makes one of them"
        => Text("A network card was moved, a print server has several printers, or a printer got a new \
                 serial number. Merge them only if they are one printer.");
    devices_merged(into, from): "merged devices {into} and {from}"
        => Text("Merged two devices into one.");
    device_split(evidence, device): "split `{evidence}` from device {device}"
        => Text("Split one device into two.");
    case_settled(case): "settled `{case}` as it stands"
        => Text("Kept possible duplicates as they are.");
    merge_undone(number, decision): "took back {number}: {decision}"
        => Text("The merge is undone: they are two devices again.");
    split_undone(number, decision): "took back {number}: {decision}"
        => Text("The split is undone: they are one device again.");
    settlement_undone(number, decision): "took back {number}: {decision}"
        => Text("The devices are listed for review again.");
    decision_unknown(number): "no decision {number} is in force"
        => Text("This decision is no longer in force. Duplicates lists those that can be undone.");
    case_unknown(case): "no case `{case}`"
        => Text("These devices no longer wait for a review.");
    evidence_unknown(device, evidence, known): "device {device} has no evidence `{evidence}`: it has {known}"
        => Text("The device has never reported this serial number or MAC address.");
    evidence_in_every_reading(device):
        "every reading of device {device} shows that evidence: name what only one of the two devices \
         shows"
        => Text("Every reading of the device has this serial number or MAC address. Choose one that only \
                 one of the two printers has.");
}
