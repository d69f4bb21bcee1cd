//! The cluster versions of the releases. `raft::upgrade` raises the committed one.

/// The oldest version whose data opens: that of the first release.
///
/// A feature of a later version gets a constant here, and the code that proposes or applies it compares the committed
/// version with that constant. Settings validation does the same for each new key, because a node that cannot read the
/// settings keeps the previous ones, and would contact addresses that only the new ones exclude. `migrate` fills in
/// the row fields that the version adds, because an upgrade does not reapply the settings.
pub const MIN_CLUSTER_VERSION: u32 = 8;

/// The oldest version at which a cluster works: that of the previous release. Outside `apply`, no code asks for this or an
/// earlier one.
pub const MIN_WORKING_VERSION: u32 = VERSION_17;
/// The release of [`MIN_WORKING_VERSION`].
pub const MIN_WORKING_RELEASE: &str = "0.10.0";

/// Release 0.2.0. Adds meters and alert fields for `large_mono` and `large_color`, a device's `web_problem`, the
/// identity rules for print controllers, discovery without SNMP, and sweeps in two passes.
pub const VERSION_9: u32 = 9;

/// Release 0.3.0. Adds the identity rule for machines of different models that show the same serial number or MAC address,
/// `upstream::resume` and `update`.
pub const VERSION_10: u32 = 10;

/// Release 0.4.0. Adds `--vote`, rate weights, stalls and overdue readings in the claim, retention that ignores clock jumps,
/// abandoned update trials, sweep results, profile trials on a node with matching devices, probes of silent units,
/// and the exposure report.
pub const VERSION_11: u32 = 11;

/// Release 0.5.0. Adds hints and heard networks, `status_every`, readings of nodes that stand in, stopped nodes in the claim,
/// counters that wrap at a power of ten or two, and the identity rules for serial numbers with a suffix and shared IPP UUIDs.
pub const VERSION_12: u32 = 12;

/// Release 0.6.0. Moves the settings' text to a row of its own, exempts the cluster's alerts from the limit, counts
/// dropped alerts, compresses replication, and packs daily readings. Adds the cluster secret, and the replacement and
/// removal of offline members. Also adds default alert targets, stored timers for every `for`, `cluster.leader_changes`,
/// names and expiry of API tokens, and the retirement of devices. A huge network's new hop count rewrites no device.
pub const VERSION_13: u32 = 13;

/// Release 0.7.0. Adds blocks (`network::block`), `discovery.ping`, the time at which a unit was first granted, and the log
/// index of the latest change of a route. Also adds retention cursors, each face's months, and the problems, backups and
/// progress that nodes report. For the console, it adds replicated logins, the subjects of audit rows, each unit's number of
/// expired devices, and `DismissConnectPrompt`.
pub const VERSION_14: u32 = 14;

/// Release 0.8.0.
/// Adds the nodes' turns at searches, `discovery.silent_every`, and readers other than a range's owner.
/// Adds the runs of a node, by which repeated readings are recognised, and tells copies of a cluster apart.
/// Adds routers' reports, the problem of a slow search, and `discovery.dscp`.
/// Adds `discovery.paused`, with its author.
/// Adds unconfirmed ranges, and `MarkNoPrinters`.
/// Mono and colour change their source together, and continue their epochs (`Meter::unsplit`).
pub const VERSION_15: u32 = 15;

/// Release 0.9.0.
/// Adds a device's lost meters, and the nodes that do not get all of a printer's meters.
/// Adds twins: other printers that some nodes find at a known printer's address.
/// Keeps each node's answers in a range, and who has continued a sweep. Any node may begin or replace a sweep.
/// Adds `discovery.between_sweeps`, and moves the slots of silent ranges from one period to the next.
/// Adds the counts of silent devices, the diagnoses of ranges, and the nodes that a range has stopped answering.
/// Adds a device's successor, and the dates of credentials.
/// Adds the identity rule that links a device's faces across vendors (`identity::vendor_change`).
pub const VERSION_16: u32 = 16;

/// Release 0.10.0.
/// Adds `cluster.slow_search`, which makes `search slowed` one alert for the site.
/// Adds the title of an alert. An open alert can change its text, and notify again.
/// Adds each printer's silence and absences, and the site's losses of printers. A range's diagnosis only sums them up.
/// A meter is lost whatever its source. Adds `MeterLoss`, `AcceptLostMeters`, read methods, and `NodeReach::had_meters`.
/// Ends the alerts of a replaced device.
/// Adds successors that were found at another address (`DeviceRow::replaces`).
/// Adds the device that a reach probe has compared.
/// The nodes share each block's sweep (`SweepDivision`), and take turns at the probes between sweeps.
/// A network's first answer repeats its silent ranges (`SearchLog::best_answer`).
/// Adds the counts of each node's packets.
/// Adds `DeviceRow::former_addresses`.
/// A successful SNMPv3 login may be repeated in its sweep (`Tried::accepted`).
pub const VERSION_17: u32 = 17;

/// Release 0.11.0.
/// Adds successors that were installed beside the printer that they replace.
/// Adds `privacy.send_display`.
/// Adds the severity of an alert rule, `[[recipient]]`, and snoozes (`alert::snooze`).
/// Profiles are judged by their printers (`PrinterResults`), and their errors name the printer. Adds `DeviceRow.profile_error`.
/// Sweeps count the turns of communities (`PassMark.turn`), and blocks record which ranges a person had swept.
/// An SNMPv2c community is also tried by SNMPv1, under a number of its own (`settings::tried_credentials`).
/// Adds the setting `only_this_version`.
/// Adds `segments` and `zone` of `[[snmp]]`, and `RouterTrial::accepted_number`.
/// Adds `search_hours`, `[[zone]]`, and the `time_zone` and `rate` of a network.
/// A range that was searched during an outage is swept again (`RouterReports::needs_sweep`).
/// Adds `ChangeApprovals` and `LoginAttempt`.
/// Adds the audit rows of the jobs `try`, `record`, `diagnose` and `log`, and the first three in `[remote] deny`.
/// Adds quick probes, a loss's unexamined printers, and extra reads after a fault. A closure keeps the absences before it.
/// Adds `monthly_mail` of `[[recipient]]`, and `MonthlyMailResult`.
/// Adds the identity rule for the serial numbers of a printer on a cable (`Observation::other_serials`).
pub const VERSION_18: u32 = 18;
