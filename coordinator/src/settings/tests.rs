//! Tests of the settings parser: a full example in the format of `docs/settings.md` parses, and every mistake
//! is reported with its line.

use super::*;
use proptest::prelude::*;

const EXAMPLE: &str = r#"[discovery]
segments = ["10.1.0.0/16", { prefix = "10.1.0.0/16", zone = "hq" }]
hops = 2
exclude = ["10.1.0.5"]
hide = ["10.1.9.0/24"]
schedule = "Mon,Thu 02:00"
rate = 500
[metering]
every = "1h"
expire_after = "42d"
[[snmp]]
version = "2c"
community = "public"
[[snmp]]
version = "3"
user = "meter"
auth = "sha256"
auth_pass = "correct horse"
priv = "aes"
priv_pass = "battery staple"
permission = "granted by the CISO"
[http]
ports = [80, 443, 8080]
chromium = true
[[http_login]]
segment = "10.1.0.0/16"
user = "viewer"
password = "secret"
[[alert]]
name = "low toner"
when = 'supply.kind == "toner" && supply.percent < 15'
notify = ["upstream", "webhook:https://hooks.example/x", "mailto:it@example.org"]
[upstream]
mode = "service"
check_in = "5m"
"#;

fn refusal(text: &str) -> String {
    Settings::parse(text).expect_err(text).to_string()
}

#[test]
fn full_settings_example_parses_to_its_discovery_metering_and_snmp_values() {
    let settings = Settings::parse(EXAMPLE).unwrap();

    let discovery = &settings.discovery;
    let hq = Segment { prefix: "10.1.0.0/16".parse().unwrap(), zone: "hq".into(), range: None };
    assert_eq!(discovery.segments[1], hq);
    assert_eq!((discovery.hops, discovery.rate, discovery.port), (Some(2), 500, 161));
    assert_eq!(discovery.exclude, ["10.1.0.5/32".parse().unwrap()]);
    assert_eq!(
        settings.metering,
        MeteringSettings {
            every_ms: 3_600_000,
            expire_after_ms: 42 * DAY_MS,
            hours: WorkingHours::default(),
            status_every_ms: None,
        }
    );

    let credentials = Vec::from_iter(settings.snmp.iter().map(|entry| &entry.credential));
    let [SnmpCredential::V2c(public), SnmpCredential::V3(meter)] = credentials[..] else { panic!() };
    assert_eq!(public.expose(), "public");
    assert_eq!(meter.auth, Some((AuthProtocol::Sha256, Secret::new("correct horse"))));
    assert_eq!(meter.privacy, Some((PrivProtocol::Aes128, Secret::new("battery staple"))));

    assert_eq!(settings.http_logins[0].password.expose(), "secret");
    assert_eq!(settings.alerts[0].notify.len(), 3);
    assert_eq!(settings.upstream, UpstreamSettings { mode: UpstreamMode::Service, check_in_ms: 300_000 });
}

#[test]
fn empty_settings_text_parses_to_the_defaults() {
    let settings = Settings::parse("").unwrap();

    assert_eq!(settings, Settings::default());
    assert_eq!(settings.snmp.len(), 2);
    assert!(settings.discovery.segments.is_empty());
    assert_eq!(settings.discovery.schedule.to_string(), "Mon,Thu 02:00");
}

/// Checks that each text is refused with a message that begins as given.
fn assert_all_refused(cases: &[(&str, &str)]) {
    for (text, wanted) in cases {
        let message = refusal(text);
        assert!(message.starts_with(wanted), "{text}\n  wanted {wanted}\n  got    {message}");
    }
}

#[test]
fn each_settings_mistake_is_reported_with_its_line_key_and_fix() {
    assert_all_refused(&[
        ("[discovery]\nsegment = []", "line 2: discovery.segment: is unknown here: use segments, hops"),
        ("[discover]\n", "line 1: discover: is unknown here: use [discovery]"),
        ("\n[metering]\nevery = \"9s\"", "line 3: metering.every: `9s` is too short: 10s at the least"),
        (
            "[metering]\nexpire_after = \"59s\"",
            "line 2: metering.expire_after: `59s` is too short: 1m at the least",
        ),
        (
            "[metering]\nevery = 3600",
            "line 2: metering.every: expected a text in quotes such as \"1h\", found a whole",
        ),
        ("[metering]\nevery = \"1 month\"", "line 2: metering.every: `1 month` is not a duration"),
        (
            "[metering]\nevery = \"2h\"\nexpire_after = \"1h\"",
            "line 3: metering.expire_after: is shorter than",
        ),
        (
            "[discovery]\nsegments = [\n\"10.1.0.0/16\",\n\"10.1.0.0/33\"]",
            "line 4: discovery.segments[2]: `10.1.0.0/33` is",
        ),
        (
            "[discovery]\nsegments = [\"10.1.0.5/16\"]",
            "line 2: discovery.segments[1]: `10.1.0.5/16` has host bits set",
        ),
        (
            "[discovery]\nsegments = [\n\"10.1.0.0/16\",\n\"10.1.0.0/16\"]",
            "line 4: discovery.segments[2]: 10.1.0.0/16 was already named in line 3",
        ),
        (
            "[discovery]\nsegments = [\"10.0.0.0/8\"]",
            "line 2: discovery.segments[1]: 10.0.0.0/8 holds 16777216 addresses",
        ),
        (
            "[discovery]\nsegments = [\"fd00::/64\"]",
            "line 2: discovery.segments[1]: fd00::/64 holds too many",
        ),
        ("[discovery]\nsegments = [{ zone = \"hq\" }]", "line 2: discovery.segments[1].prefix: is missing"),
        (
            "[discovery]\nsegments = [{ prefix = \"10.1.0.0/16\", zone = \"h:q\" }]",
            "line 2: discovery.segments[1].zone: `h:q`",
        ),
        ("[discovery]\nsegments = 16", "line 2: discovery.segments: expected a list"),
        ("[discovery]\nhops = 33", "line 2: discovery.hops: expected a whole number from 0 to 32, found 33"),
        ("[discovery]\nhops = -1", "line 2: discovery.hops: expected a whole number from 0 to 32, found -1"),
        (
            "[discovery]\nrate = 1.5",
            "line 2: discovery.rate: expected a whole number from 0 to 1000000, found a fraction",
        ),
        ("[discovery]\nschedule = \"weekly\"", "line 2: discovery.schedule: `weekly` is not a schedule"),
        ("[discovery]\nexclude = [\"printer\"]", "line 2: discovery.exclude[1]: `printer` is not a prefix"),
        (
            "[discovery]\nsegments = [\"fd00::1-9\"]",
            "line 2: discovery.segments[1]: `fd00::1-9` is not a prefix: write one such as fd00::/120",
        ),
        (
            "[snmp]\nversion = \"2c\"",
            "line 1: snmp: expected a list of tables: write [[snmp]] with two brackets",
        ),
        ("[[snmp]]\nversion = true", "line 2: snmp[1].version: expected a text in quotes"),
        ("[[snmp]]\nversion = \"4\"", "line 2: snmp[1].version: `4` is not a version"),
        ("[[snmp]]\nversion = \"2c\"", "line 1: snmp[1].community: is missing"),
        (
            "[[snmp]]\nversion = \"2c\"\ncommunity = \"x\"\nuser = \"y\"",
            "line 4: snmp[1].user: is unknown here",
        ),
        ("[[snmp]]\nversion = \"3\"\nuser = \"m\"", "line 1: snmp[1].permission: is missing"),
        (
            "[[snmp]]\nversion = \"3\"\nuser = \"m\"\npermission = \" \"",
            "line 4: snmp[1].permission: is empty",
        ),
        ("[http]\nports = [0]", "line 2: http.ports[1]: expected a whole number from 1 to 65535"),
        ("[http]\nports = [80, 9100]", "line 2: http.ports[2]: port 9100 prints"),
        ("[http]\nports = [9102]", "line 2: http.ports[1]: port 9102 prints whatever it is sent: remove it"),
        (
            "[[http_login]]\nsegment = \"10.0.0.0/8\"\nuser = \"u\"",
            "line 1: http_login[1].password: is missing",
        ),
        (
            "[[alert]]\nname = \"a\"\nwhen = \"node.alive\"\nnotify = [\"fax:1\"]",
            "line 4: alert[1].notify[1]: is not a recipient",
        ),
        ("[upstream]\nmode = \"fast\"", "line 2: upstream.mode: `fast` is not a mode"),
        ("[upstream]\ncheck_in = \"1s\"", "line 2: upstream.check_in: `1s` is too short"),
        ("[discovery]\nrate = 1\nrate = 2", "line 3: this is not TOML: "),
        ("x = ", "line 1: this is not TOML: "),
    ]);
}

#[test]
fn address_range_errors_in_settings_quote_the_range_and_not_its_prefixes() {
    assert_all_refused(&[
        (
            "[discovery]\nsegments = [\n\"10.1.0.5-90\",\n\"10.1.0.5-10.1.0.90\"]",
            "line 4: discovery.segments[2]: 10.1.0.5-10.1.0.90 was already named in line 3",
        ),
        (
            "[discovery]\nsegments = [\"10.0.0.1-10.255.255.255\"]",
            "line 2: discovery.segments[1]: 10.0.0.1-10.255.255.255 holds 16777215 addresses",
        ),
        (
            "[discovery]\nexclude = [\"10.1.0.9-3\"]",
            "line 2: discovery.exclude[1]: `10.1.0.9-3` is an empty range",
        ),
        (
            "[discovery]\nexclude = [\"10.1.0.5-90:161\"]",
            "line 2: discovery.exclude[1]: `10.1.0.5-90:161` is not",
        ),
    ]);
}

#[test]
fn segment_covered_by_zoned_segments_is_refused_in_new_settings() {
    let text = |segments: &str| format!("[discovery]\nsegments = [\n{segments}]");
    let hq = |prefix: &str| format!("{{ prefix = \"{prefix}\", zone = \"hq\" }}");

    for (without, with) in [
        ("10.1.0.0/24", hq("10.1.0.0/24")),
        ("10.1.0.5-9", hq("10.1.0.5-9")),
        ("10.1.0.0/24", format!("{},\n{}", hq("10.1.0.0/25"), hq("10.1.0.128/25"))),
        ("10.1.0.7", hq("10.1.0.0/16")),
    ] {
        let text = text(&format!("\"{without}\",\n{with}"));
        let message = Settings::parse_new(&text).expect_err(&text).to_string();
        assert!(message.starts_with("line 3: discovery.segments[1]: 10.1.0."), "{message}");
        assert!(message.contains("zone hq") && message.contains("segments[2] in line 4"), "{message}");
        assert_eq!(
            Settings::parse(&text).unwrap().discovery.shadowed_entries().len(),
            1,
            "it may be in force"
        );
    }

    let zoned = |prefix: &str, zone: &str| format!("{{ prefix = \"{prefix}\", zone = \"{zone}\" }}");
    let halves = [zoned("10.1.0.0/25", "a"), zoned("10.1.0.128/25", "b")].join(",\n");
    let message = Settings::parse_new(&text(&format!("\"10.1.0.0/24\",\n{halves}"))).unwrap_err().to_string();
    assert!(message.contains("nodes of zone a or b would") && message.contains("in line 5"), "{message}");

    let nested =
        [zoned("10.1.0.0/16", "b"), zoned("10.1.0.0/17", "a"), zoned("10.1.0.7/32", "b")].join(",\n");
    let message = Settings::parse_new(&text(&format!("\"10.1.0.0/24\",\n{nested}"))).unwrap_err().to_string();
    assert!(
        message.contains("in line 5 names it in zone a, and") && message.contains("in line 4"),
        "{message}"
    );

    for allowed in [
        format!("\"10.1.0.0/16\", {}", hq("10.1.7.0/24")),
        format!("{}, {{ prefix = \"10.1.0.0/24\", zone = \"branch\" }}", hq("10.1.0.0/24")),
    ] {
        let settings = Settings::parse_new(&text(&allowed)).unwrap();
        assert!(settings.discovery.shadowed_entries().is_empty(), "{allowed}");
    }
}

#[test]
fn non_host_addresses_and_overlong_communities_are_refused_in_new_settings() {
    let segment = |prefix: &str| format!("[discovery]\nsegments = [\"{prefix}\"]");
    let community = format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{}\"", "x".repeat(500_000));

    for (text, why) in [
        (segment("224.0.0.0/28"), "line 2: discovery.segments[1]: 224.0.0.0/28 is reserved for multicast"),
        (segment("224.0.0.1-9"), "line 2: discovery.segments[1]: 224.0.0.1/32 is reserved for multicast"),
        (segment("255.255.255.255"), "line 2: discovery.segments[1]: 255.255.255.255/32 is the broadcast"),
        (segment("0.0.0.0"), "line 2: discovery.segments[1]: 0.0.0.0/32 is the unspecified address"),
        (community, "line 3: snmp[1].community: has 500000 bytes: the limit is 255"),
    ] {
        let message = Settings::parse_new(&text).unwrap_err().to_string();
        assert!(message.starts_with(why), "{message}");
        assert!(Settings::parse(&text).is_ok(), "it may be in force: {why}");
    }
}

/// The text is close to the size limit. Comparing each segment with all others would take minutes.
#[test]
fn each_of_many_covered_segments_is_reported_with_the_line_that_covers_it() {
    const MANY: usize = 15_000;
    let prefix = |n: usize| format!("10.{}.{}.0/24", n / 256, n % 256);
    let without = (0..MANY).map(|n| format!("\"{}\",\n", prefix(n)));
    let with = (0..MANY).map(|n| format!("{{prefix=\"{}\",zone=\"a\"}},\n", prefix(n)));
    let text = format!("[discovery]\nsegments = [\n{}]", without.chain(with).collect::<String>());

    let problems = Settings::parse_new(&text).unwrap_err().problems;

    assert_eq!(problems.len(), MANY);
    for (n, problem) in problems.iter().enumerate() {
        assert_eq!(problem.line, n + 3);
        assert!(problem.reason.contains(&format!(" in line {} names it", n + 3 + MANY)), "{problem}");
    }
}

#[test]
fn incomplete_or_invalid_snmpv3_credentials_are_refused_in_settings() {
    let v3 = |more: &str| format!("[[snmp]]\nversion = \"3\"\nuser = \"m\"\npermission = \"p\"\n{more}");
    assert!(Settings::parse(&v3("")).is_ok(), "noAuthNoPriv is a level of RFC 3414");

    for (more, wanted) in [
        ("auth = \"sha256\"", "line 5: snmp[1].auth_pass: is missing"),
        ("auth_pass = \"12345678\"", "line 5: snmp[1].auth: is missing"),
        (
            "auth = \"sha256\"\nauth_pass = \"1234567\"",
            "line 6: snmp[1].auth_pass: is shorter than 8 characters",
        ),
        (
            "auth = \"sha3\"\nauth_pass = \"12345678\"",
            "line 5: snmp[1].auth: `sha3` is unknown: write one of md5, sha,",
        ),
        ("priv = \"aes\"\npriv_pass = \"12345678\"", "line 5: snmp[1].priv: privacy needs authentication"),
        (
            "priv_extension = \"reeder\"",
            "line 5: snmp[1].priv_extension: only keys for priv = \"aes192\" and",
        ),
    ] {
        let message = refusal(&v3(more));
        assert!(message.starts_with(wanted), "{message}");
        assert!(!message.contains("1234567"), "a secret was quoted: {message}");
    }

    let extended = |protocol: &str, extension: &str| {
        v3(&format!(
            "auth = \"sha\"\nauth_pass = \"12345678\"\npriv = \"{protocol}\"\npriv_pass = \"12345678\"\n\
             priv_extension = \"{extension}\""
        ))
    };
    let reeder = Settings::parse(&extended("aes192", "reeder")).unwrap();
    let SnmpCredential::V3(user) = &reeder.snmp[0].credential else { panic!("{reeder:?}") };
    assert_eq!(user.extension, KeyExtension::Reeder);
    let usual = Settings::parse(&extended("aes192", "blumenthal")).unwrap();
    assert_eq!(
        usual.changes(&reeder),
        ["snmp[1]: v3 user m (sha, aes192) -> v3 user m (sha, aes192, reeder)"]
    );

    assert!(refusal(&extended("aes", "reeder")).starts_with("line 9: snmp[1].priv_extension: only keys for"));
    let unknown = refusal(&extended("aes256", "juniper"));
    assert!(unknown.ends_with("`juniper` is unknown: write one of blumenthal, reeder"), "{unknown}");

    let privacy = "auth = \"md5\"\nauth_pass = \"12345678\"\npriv = \"3des\"\npriv_pass = \"1234567\"";
    let message = refusal(&v3(privacy));
    assert_eq!(message.lines().count(), 2, "all problems are reported at once: {message}");
}

#[test]
fn large_network_prefix_is_accepted_in_settings_with_confirm_large() {
    let text =
        "[discovery]\nsegments = [{ prefix = \"10.0.0.0/8\", confirm_large = true }, \"10.16.0.0/12\"]";
    assert_eq!(Settings::parse(text).unwrap().discovery.segments.len(), 2);
}

#[test]
fn settings_with_more_than_the_maximum_number_of_address_ranges_are_refused() {
    let text = |more: &str| {
        format!(
            "[discovery]\nsegments = [{{ prefix = \"8.0.0.0/6\", zone = \"hq\", confirm_large = true }}{more}]"
        )
    };

    assert!(Settings::parse_new(&text("")).is_ok());
    let message = Settings::parse_new(&text(", \"192.168.0.0/24\"")).unwrap_err().to_string();
    assert!(message.starts_with("line 2: discovery.segments: these are 262145 address ranges"), "{message}");
}

#[test]
fn address_ranges_in_settings_become_the_fewest_prefixes_and_keep_their_name() {
    let discovery = |text: &str| Settings::parse(&format!("[discovery]\n{text}")).unwrap().discovery;
    let texts = |nets: &[IpNet]| nets.iter().map(ToString::to_string).collect::<Vec<_>>();

    let range = discovery("segments = [{ prefix = \"10.1.0.5-10\", zone = \"hq\" }, \"10.2.0.0/24\"]");
    let prefixes: Vec<IpNet> = range.segments.iter().map(|part| part.prefix).collect();
    assert_eq!(
        texts(&prefixes),
        ["10.1.0.5/32", "10.1.0.6/31", "10.1.0.8/31", "10.1.0.10/32", "10.2.0.0/24"]
    );

    let names: Vec<(usize, String)> = range.entries().map(|parts| (parts.len(), parts[0].name())).collect();
    assert_eq!(names, [(4, "10.1.0.5-10.1.0.10".to_owned()), (1, "10.2.0.0/24".to_owned())]);
    let in_range = |zone, unit: &str| range.is_in_range(zone, &unit.parse().unwrap());
    assert!(
        in_range("hq", "10.1.0.8/31") && !in_range("any", "10.1.0.8/31") && !in_range("any", "10.2.0.0/24")
    );

    let mut old = Settings::default();
    old.discovery.segments = range.segments[4..].to_vec();
    let mut new = old.clone();
    new.discovery.segments = range.segments.clone();
    assert_eq!(old.changes(&new), ["segment added: 10.1.0.5-10.1.0.10 in zone hq"]);

    // All hosts of a prefix are that prefix.
    assert_eq!(discovery("segments = [\"10.1.0.1-254\"]"), discovery("segments = [\"10.1.0.0/24\"]"));
    assert_eq!(discovery("segments = [\"10.1.0.0-255\"]").segments[0].name(), "10.1.0.0-10.1.0.255");

    let ranges = discovery("exclude = [\"10.1.0.1-3\"]\nhide = [\"10.1.0.254-10.1.1.255\"]");
    assert_eq!(texts(&ranges.exclude), ["10.1.0.1/32", "10.1.0.2/31"]);
    assert_eq!(texts(&ranges.hide), ["10.1.0.254/31", "10.1.1.0/24"]);
    let subnet = discovery("exclude = [\"10.1.5.1-254\"]\nhide = [\"10.1.5.1-2\"]");
    assert_eq!(texts(&subnet.exclude), ["10.1.5.0/24"], "with its broadcast address");
    assert_eq!(texts(&subnet.hide), ["10.1.5.1/32", "10.1.5.2/32"], "10.1.5.3 may be another printer");
    let mapped = discovery("exclude = [\"::ffff:10.1.0.5\", \"::ffff:10.2.0.0/112\"]");
    assert_eq!(texts(&mapped.exclude), ["10.1.0.5/32", "10.2.0.0/16"], "written as IPv6");
}

#[test]
fn settings_diff_lists_each_change_in_words() {
    let old = Settings::parse(EXAMPLE).unwrap();
    assert!(old.changes(&old).is_empty());

    let text = EXAMPLE
        .replace("every = \"1h\"", "every = \"90m\"")
        .replace("[\"10.1.0.0/16\", ", "[\"10.2.0.0/16\", ")
        .replace("battery staple", "another phrase")
        .replace("percent < 15", "percent < 10");
    assert_eq!(
        old.changes(&Settings::parse(&text).unwrap()),
        [
            "segment added: 10.2.0.0/16",
            "segment removed: 10.1.0.0/16",
            "metering.every: 1h -> 1h30m",
            "snmp[2]: secret or permission of the v3 user meter (sha256, aes) changed",
            "alert changed: low toner",
        ]
    );
}

#[test]
fn settings_diff_does_not_list_default_credentials_as_added_or_removed() {
    let named = Settings::parse("[[snmp]]\nversion = \"2c\"\ncommunity = \"secret\"\n").unwrap();
    assert_eq!(Settings::default().changes(&named), ["snmp[1] added: v2c community"]);
    assert_eq!(named.changes(&Settings::default()), ["snmp[1] removed: v2c community"]);
}

#[test]
fn notes_explain_side_effects_of_new_settings() {
    let parse = |text: &str| Settings::parse(text).unwrap();
    let none = Settings::default();

    let near = parse("[discovery]\nhops = 0");
    assert!(none.notes(&none, "").is_empty() && near.notes(&near, "").is_empty());
    assert!(none.notes(&near, "")[0].contains("own links are swept"));
    assert!(none.notes(&parse("[discovery]\nhops = 2"), "")[0].contains("routers name are swept"));
    let asks = parse("[discovery]\nhops = 2\naccept = \"ask\"");
    assert!(none.notes(&asks, "")[0].contains("for you to accept"));

    let service = parse("[upstream]\nmode = \"service\"");
    assert!(service.notes(&service, "service").is_empty());
    let message = service.notes(&service, "normal");
    assert!(
        message[0].contains("stays in normal mode") && message[0].contains("service-mode on"),
        "{message:?}"
    );

    let mail = parse("[[alert]]\nname = \"a\"\nwhen = \"node.alive\"\nnotify = [\"mailto:a@b.example\"]");
    assert!(none.notes(&mail, "")[0].contains("[mail]"));
}

proptest! {
    #[test]
    fn formatted_durations_parse_back(ms in 0u64..10_000_000_000) {
        prop_assert_eq!(parse_duration_ms(&format_duration_ms(ms)), Ok(ms));
    }

    /// One line of the example is removed, doubled or corrupted.
    #[test]
    fn corrupted_settings_never_panic_and_errors_name_a_line_of_the_text(line in 0usize..34, how in 0..4, junk in "\\PC{0,12}") {
        let mut lines: Vec<String> = EXAMPLE.lines().map(str::to_owned).collect();
        match how {
            0 => { lines.remove(line); }
            1 => lines.insert(line, lines[line].clone()),
            2 => lines[line] = junk,
            _ => lines[line].push_str(&junk),
        }
        let text = lines.join("\n");

        if let Err(refused) = Settings::parse(&text) {
            prop_assert!(!refused.problems.is_empty());
            prop_assert!(refused.problems.iter().all(|p| (1..=lines.len()).contains(&p.line)), "{}", refused);
        }
        let _ = seal_secrets(&text, &mut |_, _| "sealed:x".to_owned());
    }
}

#[test]
fn discovery_accept_setting_takes_private_ask_or_all_and_defaults_to_private() {
    let accept =
        |text: &str| Settings::parse(&format!("[discovery]\nhops = 1\n{text}")).unwrap().discovery.accept;

    assert_eq!(accept(""), AcceptPolicy::Private);
    assert_eq!(accept("accept = \"ask\""), AcceptPolicy::Ask);
    assert_eq!(accept("accept = \"all\""), AcceptPolicy::All);
    assert!(
        refusal("[discovery]\naccept = \"yes\"").contains("line 2: discovery.accept: `yes` is not a choice")
    );

    let mut asks = Settings::default();
    asks.discovery.accept = AcceptPolicy::Ask;
    assert_eq!(Settings::default().changes(&asks), ["discovery.accept: private -> ask"]);
}

#[test]
fn resweep_is_needed_only_when_new_settings_can_find_more_devices() {
    let settings = |discovery: &str, community: &str| {
        let text =
            format!("[discovery]\n{discovery}\n[[snmp]]\nversion = \"2c\"\ncommunity = \"{community}\"\n");
        Settings::parse(&text).unwrap()
    };
    let old = settings("exclude = [\"10.1.0.0/24\"]", "a");

    assert!(!old.needs_resweep(&old));
    assert!(old.queries_like(&settings("exclude = [\"10.1.0.0/24\"]\nrate = 7", "a")));
    assert!(
        old.queries_like(&settings("", "a"))
            && !old.queries_like(&settings("exclude = [\"10.1.0.0/24\"]", "b"))
    );
    let excludes_more = settings("exclude = [\"10.1.0.0/16\"]\nrate = 7", "a");
    assert!(!old.needs_resweep(&excludes_more));
    let added = |old: &Settings, new: &Settings| format!("{:?}", old.added_addresses(new));
    assert!(!old.needs_resweep(&settings("", "a")));
    assert_eq!(added(&old, &excludes_more), "[]");
    assert_eq!(added(&old, &settings("", "a")), "[10.1.0.0/24]");
    assert_eq!(added(&old, &settings("exclude = [\"10.1.0.0/25\"]", "a")), "[10.1.0.128/25]");
    assert!(old.needs_resweep(&settings("exclude = [\"10.1.0.0/24\"]\nport = 1161", "a")));
    assert!(old.needs_resweep(&settings("exclude = [\"10.1.0.0/24\"]", "b")));

    let segment = |name: &str| settings(&format!("segments = [\"{name}\"]"), "a");
    let prefix = segment("10.1.0.0/24");
    let range = segment("10.1.0.0-255");
    assert_eq!(added(&prefix, &range), "[10.1.0.0/32, 10.1.0.255/32]");
    assert_eq!([added(&range, &prefix), added(&range, &range)], ["[]", "[]"]);
    assert_eq!(added(&segment("10.1.0.5"), &segment("10.1.0.5-90")), "[]", "the others are new units");

    let users = |names: &[&str]| {
        let user =
            |name: &&str| format!("[[snmp]]\nversion = \"3\"\nuser = \"{name}\"\npermission = \"p\"\n");
        Settings::parse(&names.iter().map(user).collect::<String>()).unwrap()
    };
    assert!(users(&["a", "b"]).needs_resweep(&users(&["b"])), "a device that accepted `a` may accept `b`");
    assert!(!users(&["b"]).needs_resweep(&users(&["b"])));
}

#[test]
fn placement_rule_errors_in_settings_name_the_key_and_the_reason() {
    for (text, key, reason) in [
        ("pin = \"n1\"", "placement[1].segment", "is missing"),
        ("segment = \"10.1.0.0/16\"", "placement[1]", "has no effect"),
        (
            "segment = \"10.1.0.0/16\"\npin = \"a\"\nforbid = [\"a\"]",
            "placement[1]",
            "pins and forbids the same",
        ),
        ("segment = \"10.1.0.5/16\"\npin = \"a\"", "placement[1].segment", "has host bits set"),
        ("segment = \"10.1.0.0/16\"\npin = \"\"", "placement[1].pin", "is empty"),
    ] {
        let refused = Settings::parse(&format!("[[placement]]\n{text}\n")).unwrap_err();
        let problem = &refused.problems[0];
        assert!(problem.key == key && problem.reason.contains(reason), "{text}: {refused}");
    }
}

#[test]
fn ping_is_on_by_default_and_can_be_turned_off() {
    let text = "[discovery]\nping = false\n";

    assert_eq!(
        Settings::default().changes(&Settings::parse(text).unwrap()),
        ["discovery.ping: true -> false"]
    );
}

#[test]
fn enabling_discovery_without_snmp_requires_a_new_sweep() {
    let off = Settings::default();
    let on = Settings::parse("[discovery]\nwithout_snmp = true\n").unwrap();

    assert!(!off.discovery.without_snmp && on.discovery.without_snmp);
    assert_eq!(off.changes(&on), ["discovery.without_snmp: false -> true"]);
    assert!(off.needs_resweep(&on) && !off.queries_like(&on));
    assert!(!on.needs_resweep(&off) && !on.needs_resweep(&on));

    let other_port = Settings::parse("[discovery]\nwithout_snmp = true\n[http]\nports = [8631]\n").unwrap();
    assert!(on.needs_resweep(&other_port));
}

#[test]
fn dscp_has_six_bits() {
    assert_eq!(Settings::parse("[discovery]\ndscp = 8").unwrap().discovery.dscp, 8);
    assert!(Settings::parse("[discovery]\ndscp = 64").is_err());
}

#[test]
fn silent_every_is_a_period_or_sweep() {
    let text = |value: &str| format!("[discovery]\nsilent_every = {value}");
    let period = |value: &str| Settings::parse(&text(value)).ok().map(|new| new.discovery.silent_every_ms);

    assert_eq!(period("'7d'"), Some(Some(7 * DAY_MS)));
    assert_eq!(period("'sweep'"), Some(None));
    assert_eq!(["'never'", "'0s'", "'400d'", "28"].map(period), [None; 4]);

    let every_sweep = Settings::parse(&text("'sweep'")).unwrap();
    assert_eq!(Settings::default().changes(&every_sweep), ["discovery.silent_every: 28d -> sweep"]);
}

#[test]
fn between_sweeps_is_on_by_default_only_with_the_default_schedule() {
    let is_on =
        |keys: &str| Settings::parse(&format!("[discovery]\n{keys}")).unwrap().discovery.between_sweeps;
    assert!(is_on("") && is_on("time_zone = 'Asia/Tokyo'") && is_on("schedule = 'Thu,Mon 02:00'"));
    assert!(!is_on("schedule = 'daily 02:00'") && !is_on("between_sweeps = false"));
    assert!(is_on("schedule = 'daily 02:00'\nbetween_sweeps = true"));

    assert!(Settings::parse("[discovery]\nbetween_sweeps = 'sometimes'").is_err());
}
