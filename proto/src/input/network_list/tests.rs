//! Tests of tables of networks, in the layouts of the usual exports.

use proptest::prelude::*;

use super::*;

fn parse(text: &str) -> NetworkList {
    parse_network_list(text, |name| name == "lobby").unwrap()
}

/// Each network with its name and location.
fn networks(text: &str) -> Vec<String> {
    let describe = |network: ListedNetwork| {
        let (TargetKind::Addresses(target) | TargetKind::HostName(target, _)) = network.kind;
        format!("{target}|{}|{}", network.name, network.location).trim_end_matches('|').to_owned()
    };
    parse(text).networks.into_iter().map(describe).collect()
}

fn skipped(text: &str) -> Vec<String> {
    parse(text).skipped.iter().map(|row| format!("{}: {}", row.line, row.why)).collect()
}

#[test]
fn network_table_in_every_export_layout_yields_its_networks_and_names() {
    for text in [
        "Prefix,Status,VLAN,Description\n10.7.0.0/16,Container,,All\n10.7.1.0/24,Active,V (7),Sales\n10.7.2.0/24,Active,,Ward 2",
        "header-networkcontainer,address*,netmask*\nheader-network,address*,netmask*,routers,comment\n\
         networkcontainer,10.9.0.0,16\nnetwork,10.7.1.0,255.255.255.0,10.7.1.1,Sales\nnetwork,10.7.2.0,24,10.7.2.1,Ward 2",
        "\nScopeId   SubnetMask     Name    StartRange  EndRange\n-------   ----------     ----    ----------  --------\n\
         10.7.1.0  255.255.255.0  Sales   10.7.1.20   10.7.1.90\n10.7.2.0  255.255.255.0  Ward 2  10.7.2.20   10.7.2.90\n",
        " Scope Address - Subnet Mask   - State  - Scope Name\n=====\n 10.7.1.0      - 255.255.255.0 -Active  -Sales\n \
         10.7.2.0      - 255.255.255.0 -Active  -Ward 2",
        "Description : Sales\nName        : 10.7.1.0/24\n\nDescription : Ward 2\nName        : 10.7.2.0/24\n",
        "sep=;\nAll our subnets;;\n\nGateway;Bezeichnung;Netz;Bits\n10.7.1.1;Sales;10.7.1.0;24\n;;;\n10.7.2.1;\"Ward\n2\";10.7.2.0;/24",
        "| Subnet | Name |\n|---|---|\n| 10.7.1.1/24 | Sales |\n| 10.7.2.1/24 | Ward 2 |",
        "\u{1b}[32;1mPrefix,Name\u{1b}[0m\r10.7.1.0/24,Sales\r10.7.2.0/24,Ward 2",
        "Prefix       Name\n------       ----\n10.7.1.0/24\u{a0} Sales\n10.7.2.0/24\u{a0}\u{a0}Ward\u{a0}2",
        "10.7.1.0/24\tSales\n10.7.2.0/24\tWard 2",
        "Siec,Opis\n10.7.1.0/24,Sales\n10.7.2.0/24,Ward 2",
    ] {
        assert_eq!(networks(text), ["10.7.1.0/24|Sales", "10.7.2.0/24|Ward 2"], "{text}");
    }
}

#[test]
fn network_table_import_accepts_site_columns_ranges_and_a_single_column() {
    let directory =
        "#TYPE Subnet\n\"Name\",\"Site\",\"Location\"\n\"10.7.1.0/24\",\"CN=Oslo,CN=Sites,DC=test\",\"Hall\"";
    assert_eq!(networks(directory), ["10.7.1.0/24||Oslo, Hall"]);
    assert_eq!(networks("End,Start\n10.7.1.90,10.7.1.20"), ["10.7.1.20-10.7.1.90"]);
    assert_eq!(networks("Prefix\n10.7.1.0/24"), ["10.7.1.0/24"]);
    assert_eq!(networks("Printer subnets\n10.7.1.0/24"), ["10.7.1.0/24"]);
}

#[test]
fn network_table_import_reports_skipped_rows_and_keeps_the_others() {
    let text = "Network,Mask,Name\n10.7.0.0,255.255.0.0,All\n10.7.1.0,255.255.255.0,\"Sales\n10.7.300.0,255.255.255.0,\n\n\
                10.7.2.0,,\n10.7.1.0,24,Again\nfd00::,64,\n10.7.3.0,24,Last";
    assert_eq!(networks(text), ["10.7.1.0/24|Sales", "10.7.3.0/24|Last"]);

    let expected = [
        "2: 10.7.0.0/16 is the parent of 10.7.1.0/24",
        "4: `10.7.300.0/255.255.255.0` is not a target",
        "6: “10.7.2.0” has no netmask",
        "7: 10.7.1.0/24 is in line 3 too",
        "8: ",
    ];
    let found = skipped(text);
    assert_eq!(found.len(), expected.len(), "{found:?}");
    assert!(found.iter().zip(expected).all(|(found, expected)| found.starts_with(expected)), "{found:?}");
}

#[test]
fn network_table_import_keeps_overlapping_prefixes_of_different_vrfs() {
    assert_eq!(networks("Prefix,VRF\n10.7.0.0/22,red\n10.7.1.0/24,blue"), ["10.7.0.0/22", "10.7.1.0/24"]);
}

#[test]
fn plain_network_list_is_not_parsed_as_a_table() {
    assert_eq!(networks("10.7.0.0/16\n10.7.1.0/24"), ["10.7.0.0/16", "10.7.1.0/24"]);
    assert_eq!(networks("host\nlobby\n10.7.1.5"), ["lobby", "10.7.1.5"]);
    assert_eq!(parse_network_list("10.7.1.0/24\n10.7.300.0/24", |_| false).unwrap_err().line, 2);

    let pairs = "10.7.1.20,10.7.1.90\n10.7.2.20,10.7.2.90";
    assert_eq!(networks(pairs).len(), 4);
    assert!(parse(pairs).warning.unwrap().contains("10.7.1.20-10.7.1.90"));
    assert_eq!(parse("10.7.1.20,10.7.1.90\n10.7.2.20").warning, None);
}

/// The output of `netsh dhcp server show scope` with these rows.
fn netsh(rows: &[&str]) -> String {
    format!(
        "=======\n Scope Address  - Subnet Mask    - State        - Scope Name          -  Comment\n=======\n\n{}\n\n \
         Total No. of Scopes = {}\nCommand completed successfully.\n",
        rows.join("\n"),
        rows.len()
    )
}

#[test]
fn netsh_scopes_are_read_when_values_fill_their_columns() {
    let text = netsh(&[
        " 10.7.1.0       - 255.255.255.0  -Active        -Sales - east         -",
        " 10.7.2.128     - 255.255.255.128-Active        -Ward 2               -",
        " 192.168.100.192- 255.255.255.192-Active        -Accounts and payrolls-Old",
    ]);

    let expected =
        ["10.7.1.0/24|Sales - east", "10.7.2.128/25|Ward 2", "192.168.100.192/26|Accounts and payrolls"];
    assert_eq!(networks(&text), expected);
    assert!(skipped(&text).is_empty(), "{:?}", skipped(&text));
}

#[test]
fn network_table_without_rows_is_refused_at_its_heading() {
    let no_scopes = netsh(&[]);
    for (text, line) in [
        ("Prefix,Status,Description\r\n", 1),
        ("Prefix", 1),
        ("Start;End\n;\n", 1),
        ("#TYPE Subnet\n\"Name\",\"Site\",\"Location\"", 2),
        ("header-network,address*,netmask*", 1),
        ("\nScopeId  SubnetMask  Name\n-------  ----------  ----\n", 2),
        (no_scopes.as_str(), 2),
    ] {
        let error = parse_network_list(text, |_| true).unwrap_err().to_string();
        assert!(error.starts_with(&format!("line {line}: the table has no rows")), "{text}: {error}");
    }

    assert_eq!(networks("printserver1,printserver2"), ["printserver1", "printserver2"]);
    assert_eq!(networks("lobby\nred"), ["lobby", "red"]);
}

proptest! {
    #[test]
    fn network_list_parser_yields_only_canonical_targets_for_any_text(text in "(Prefix|Name|Mask|10\\.7\\.1\\.0|/24|--|é|[ ,;:|\"\t\n]){0,30}") {
        for network in parse_network_list(&text, |_| false).unwrap_or_default().networks {
            if let TargetKind::Addresses(target) = network.kind {
                prop_assert_eq!(crate::input::canonical_target(&target), Ok(target));
            }
        }
    }
}
