//! name: canon
//! version: 5
//! match: family canon
//! about: imageRUNNER, i-SENSYS, PIXMA, imagePROGRAF. Counters are in up to three tables. Two are indexed by the numbers
//! about: of the device's counter page: 1602.1.11.1.4 has all counters, 1602.1.11.1.3 those that users are shown.
//! about: The third has names, and is the only one of small models. Counters called "2" count large pages twice.
//! printers: E.1602.4
//! quirk: life-count-is-sum
//! quirk: total-is-billed
//! model: E.1602.1.1.1.1.0
//! serial: E.1602.1.2.1.8.1.3.1.1
//! firmware: E.1602.1.1.1.4.0
//! mono: E.1602.1.11.1.4.1.4.113 + E.1602.1.11.1.4.1.4.112? | E.1602.1.11.1.3.1.4.108 | E.1602.1.11.1.3.1.4.113 + E.1602.1.11.1.3.1.4.112
//! color: E.1602.1.11.1.4.1.4.123 + E.1602.1.11.1.4.1.4.122? | E.1602.1.11.1.3.1.4.123 + E.1602.1.11.1.3.1.4.122
//! prints: E.1602.1.11.1.3.1.4.301 | E.1602.1.11.1.4.1.4.301
//! copies: E.1602.1.11.1.4.1.4.201 | E.1602.1.11.1.3.1.4.201
//! faxes: E.1602.1.11.1.4.1.4.701
//! scans: E.1602.1.11.1.3.1.4.501 | E.1602.1.11.1.4.1.4.501
//! duplex: E.1602.1.11.1.4.1.4.114
//! large: E.1602.1.11.1.4.1.4.112 + E.1602.1.11.1.4.1.4.122? | E.1602.1.11.1.3.1.4.103
//! large_mono: E.1602.1.11.1.4.1.4.112 | E.1602.1.11.1.3.1.4.112
//! large_color: E.1602.1.11.1.4.1.4.122 | E.1602.1.11.1.3.1.4.122
//! small_mono: E.1602.1.11.1.4.1.4.113 | E.1602.1.11.1.3.1.4.113
//! small_color: E.1602.1.11.1.4.1.4.123 | E.1602.1.11.1.3.1.4.123
//! double_total: E.1602.1.11.1.4.1.4.102 | E.1602.1.11.1.3.1.4.102
//! double_mono: E.1602.1.11.1.4.1.4.109 | E.1602.1.11.1.3.1.4.109
//! about: 124 is full colour plus single colour, and 106 full colour alone.
//! double_color: E.1602.1.11.1.4.1.4.124 | E.1602.1.11.1.3.1.4.124
//! double_color: E.1602.1.11.1.4.1.4.106 | E.1602.1.11.1.3.1.4.106
//! confirmed: small_mono | small_color | double_total
//! table: names E.1602.1.11.2.1.1.2 values E.1602.1.11.2.1.1.3
//! rows total: Total 1
//! total: E.1602.1.11.1.4.1.4.101 | E.1602.1.11.1.3.1.4.101
//! rows mono: Total (Black 1) | Total (Black & White 1) | "Total (Black/Small)" + "Total (Black/Large)"?
//! mono: E.1602.1.11.1.4.1.4.108
//! rows color: Total (Full Color + Single Color 1) | Total (Full Color + Single Color/1)
//! rows color: "Total (Full Color + Single Color/Small)" + "Total (Full Color + Single Color/Large)"?
//! rows color: "Total (Full Color 1)" + "Total (Single Color 1)"?
//! rows prints: Print (Total 1)
//! rows copies: Copy (Total 1)
//! rows faxes: Receive Print (Total 1)
//! rows scans: Scan (Total 1)
//! rows duplex: Total 1 (2-Sided)
//! rows large: Total (Large)
//! rows large_mono: Total (Black/Large)
//! rows large_color: Total (Full Color + Single Color/Large)
//! rows small_mono: Total (Black/Small)
//! rows small_color: Total (Full Color + Single Color/Small)
//! rows double_total: Total 2
//! rows double_mono: Total (Black 2)
//! rows double_color: Total (Full Color + Single Color 2) | Total (Full Color + Single Color/2)
//! about: The names of the tiers are assumed from those of the other rows.
//! rows color_tier_1: Total (Full Color + Single Color/Low Area) | Total (Full Color/Low Area)
//! rows color_tier_2: Total (Full Color + Single Color/Middle Area) | Total (Full Color/Middle Area)
//! rows color_tier_3: Total (Full Color + Single Color/High Area) | Total (Full Color/High Area)

// Users may be shown the small pages alone. These are all pages if they add up to the total.
const SMALL_MONO = "1.3.6.1.4.1.1602.1.11.1.3.1.4.113";
const SMALL_COLOR = "1.3.6.1.4.1.1602.1.11.1.3.1.4.123";
let counters = reading.counters;
if counters.total != () && counters.mono == () && counters.color == () {
    let small = get([SMALL_MONO, SMALL_COLOR]);
    if type_of(small[0]) == "i64" && type_of(small[1]) == "i64" && small[0] >= 0 && small[1] >= 0 {
        if small[0] + small[1] == counters.total {
            meter("mono", small[0], SMALL_MONO);
            meter("color", small[1], SMALL_COLOR);
        }
    }
}
