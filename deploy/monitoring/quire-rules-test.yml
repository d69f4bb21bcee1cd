# Tests of quire-rules.yml: `promtool test rules quire-rules-test.yml`. Each rule is quiet at first, and then fires.
rule_files: [quire-rules.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="quire", site="berlin", instance="vm1"}', values: 1 0x20}
      - {series: 'up{job="quire", site="berlin", instance="vm2"}', values: 1 0 0 1x20}
    alert_rule_test:
      - {alertname: QuireNodeUnreachable, eval_time: 8m}
      - alertname: QuireNodeUnreachable
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, job: quire, site: berlin, instance: vm1}
            exp_annotations:
              summary: "Prometheus cannot reach the node vm1."
              description: "Run `systemctl status quire` there. Its console must listen on an address that Prometheus reaches."
  - interval: 1m
    input_series:
      - {series: 'quire_members_down{job="quire", site="berlin", instance="vm1"}', values: 1x20}
      - {series: 'quire_leader{job="quire", site="berlin", instance="vm1"}', values: 1x20}
      - {series: 'quire_members_down{job="quire", site="berlin", instance="vm2"}', values: 2x20}
      - {series: 'quire_leader{job="quire", site="berlin", instance="vm2"}', values: 0x20}
    alert_rule_test:
      - {alertname: QuireMemberDown, eval_time: 8m}
      - alertname: QuireMemberDown
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin}
            exp_annotations:
              summary: "The leader hears nothing from 1 of its nodes."
              description: "The other nodes do their work. `quire members` names them: start them, or `quire remove` them."
  - interval: 1m
    input_series:
      - {series: 'quire_quorum{job="quire", site="berlin", instance="vm1"}', values: 1 0x9}
      - {series: 'quire_quorum{job="quire", site="berlin", instance="vm2"}', values: 1x4 0x5}
      - {series: 'quire_quorum{job="quire", site="paris", instance="vm1"}', values: 1x10}
    alert_rule_test:
      - {alertname: QuireNoQuorum, eval_time: 4m}
      - alertname: QuireNoQuorum
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: critical, site: berlin}
            exp_annotations:
              summary: "The cluster has no quorum, and stores no readings."
              description: "Start the stopped nodes. If they are lost for good, see docs/recovery.md."
  - interval: 1m
    input_series:
      - {series: 'quire_failure_tolerance{job="quire", site="berlin", instance="vm1"}', values: 1 0x20}
      - {series: 'quire_failure_tolerance{job="quire", site="paris", instance="vm1"}', values: 0x21}
      - {series: 'quire_backup_failed{job="quire", site="berlin", instance="vm1"}', values: 0 1x20}
    alert_rule_test:
      - {alertname: QuireNoFailureTolerance, eval_time: 10m}
      - alertname: QuireNoFailureTolerance
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin}
            exp_annotations:
              summary: "The loss of one more voter would end the quorum."
              description: "Stop no node. `quire status` shows which one is offline or catching up."
      - {alertname: QuireBackupFailed, eval_time: 10m}
      - alertname: QuireBackupFailed
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, job: quire, site: berlin, instance: vm1}
            exp_annotations:
              summary: "The daily backup of vm1 fails."
              description: "`quire status` shows the reason."
  - interval: 1m
    input_series:
      - {series: 'quire_disk_low{job="quire", site="berlin", instance="vm1"}', values: 0 1x9}
      - {series: 'quire_disk_low{job="quire", site="berlin", instance="vm2"}', values: 0x10}
    alert_rule_test:
      - {alertname: QuireDiskLow, eval_time: 3m}
      - alertname: QuireDiskLow
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, job: quire, site: berlin, instance: vm1}
            exp_annotations:
              summary: "The disk of vm1 is nearly full."
              description: "Free space on the file system of its data directory."
  - interval: 1m
    input_series:
      - {series: 'quire_fsync_p99_seconds{job="quire", site="berlin", instance="vm1"}', values: 2x40}
      - {series: 'quire_fsync_p99_seconds{job="quire", site="berlin", instance="vm2"}', values: 0.2x40}
    alert_rule_test:
      - {alertname: QuireSlowDisk, eval_time: 20m}
      - alertname: QuireSlowDisk
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning, job: quire, site: berlin, instance: vm1}
            exp_annotations:
              summary: "Synced writes of vm1 take more than a second."
              description: "Fail-over slows down with them. Move the data directory to a faster local disk."
  - interval: 1m
    input_series:
      - {series: 'quire_term{job="quire", site="berlin", instance="vm1"}', values: 1+1x20}
    alert_rule_test:
      - {alertname: QuireFrequentElections, eval_time: 6m}
      - alertname: QuireFrequentElections
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin}
            exp_annotations:
              summary: "The cluster held more than ten elections in an hour."
              description: "Run `quire doctor`: it checks the links between the nodes, their disks and their clocks."
  - interval: 5m
    input_series:
      - {series: 'quire_outbox_pending{job="quire", site="berlin", instance="vm1"}', values: 5x60}
      - {series: 'quire_enrolled{job="quire", site="berlin", instance="vm1"}', values: 1x60}
      - {series: 'quire_outbox_acked{job="quire", site="berlin", instance="vm1"}', values: 0+9x24 216x36}
      - {series: 'quire_outbox_pending{job="quire", site="paris", instance="vm1"}', values: 5x60}
      - {series: 'quire_enrolled{job="quire", site="paris", instance="vm1"}', values: 0x60}
      - {series: 'quire_outbox_acked{job="quire", site="paris", instance="vm1"}', values: 0x60}
    alert_rule_test:
      - {alertname: QuireUploadStalled, eval_time: 3h}
      - alertname: QuireUploadStalled
        eval_time: 4h30m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin}
            exp_annotations:
              summary: "Readings wait, and the Web Admin has confirmed none for an hour."
              description: "The cluster keeps them. `quire doctor` shows why the Web Admin cannot be reached."
  - interval: 5m
    input_series:
      - {series: 'quire_snmp_packets_received_total{job="quire", site="berlin", instance="vm1"}', values: 0+9x12 108x200}
      - {series: 'quire_snmp_packets_sent_total{job="quire", site="berlin", instance="vm1"}', values: 0+9x213}
      - {series: 'quire_devices{job="quire", site="berlin", instance="vm1"}', values: 30x213}
    alert_rule_test:
      - {alertname: QuireDevicesSilent, eval_time: 12h}
      - alertname: QuireDevicesSilent
        eval_time: 15h
        exp_alerts:
          - exp_labels: {severity: critical, site: berlin}
            exp_annotations:
              summary: "No device has answered for twelve hours."
              description: "A firewall may block UDP port 161, or the credentials have changed. Run `quire doctor`."
  - interval: 1m
    input_series:
      - {series: 'quire_alert_notifications_total{job="quire", site="berlin", instance="vm1", target="mail", outcome="given_up"}', values: 0x5 1x5}
      - {series: 'quire_alert_notifications_total{job="quire", site="berlin", instance="vm1", target="mail", outcome="told"}', values: 0+1x11}
    alert_rule_test:
      - {alertname: QuireNotificationsLost, eval_time: 4m}
      - alertname: QuireNotificationsLost
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, site: berlin, target: mail}
            exp_annotations:
              summary: "The cluster gave up an alert's mail."
              description: "`quire alerts` shows the last error of each target."
  - interval: 1m
    input_series:
      - {series: 'up{job="quire-admin", instance="admin"}', values: 1 0x9}
    alert_rule_test:
      - {alertname: QuireAdminUnreachable, eval_time: 3m}
      - alertname: QuireAdminUnreachable
        eval_time: 8m
        exp_alerts:
          - exp_labels: {severity: critical, job: quire-admin, instance: admin}
            exp_annotations:
              summary: "Prometheus cannot read the Web Admin admin."
              description: "Check the service, its database and the expiry of Prometheus' token. Sites keep their readings meanwhile."
  - interval: 1m
    input_series:
      - {series: 'quire_admin_sites_overdue{job="quire-admin", instance="admin"}', values: 2x40}
      - {series: 'quire_admin_sites_overdue{job="quire-admin", instance="second"}', values: 2x40}
    alert_rule_test:
      - {alertname: QuireSitesOverdue, eval_time: 20m}
      - alertname: QuireSitesOverdue
        eval_time: 35m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Sites that have not checked in: 2."
              description: "The Web Admin's home page names them."
  - interval: 1m
    input_series:
      - {series: 'quire_admin_time_seconds{job="quire-admin", instance="admin"}', values: 300+60x20}
      - {series: 'quire_admin_time_seconds{job="quire-admin", instance="second"}', values: 1+60x20}
    alert_rule_test:
      - {alertname: QuireAdminClockWrong, eval_time: 10m}
      - alertname: QuireAdminClockWrong
        eval_time: 18m
        exp_alerts:
          - exp_labels: {severity: warning, job: quire-admin, instance: admin}
            exp_annotations:
              summary: "The clocks of admin and Prometheus differ by more than two minutes."
              description: "Synchronise both by NTP. The Web Admin's clock decides when a bill becomes final."
  - interval: 1m
    input_series:
      - {series: 'quire_admin_readings_conflict_total{job="quire-admin", instance="admin"}', values: 0x5 1x5}
    alert_rule_test:
      - {alertname: QuireReadingConflicts, eval_time: 4m}
      - alertname: QuireReadingConflicts
        eval_time: 9m
        exp_alerts:
          - exp_labels: {severity: warning, job: quire-admin, instance: admin}
            exp_annotations:
              summary: "A site sent a known reading with other content."
              description: "Two copies of one node may be running. Run `quire doctor` at the site."
  - interval: 1m
    input_series:
      - {series: 'quire_admin_disk_low{job="quire-admin", instance="admin"}', values: 0x5 1x15}
    alert_rule_test:
      - {alertname: QuireAdminDiskLow, eval_time: 8m}
      - alertname: QuireAdminDiskLow
        eval_time: 14m
        exp_alerts:
          - exp_labels: {severity: critical, job: quire-admin, instance: admin}
            exp_annotations:
              summary: "The disk of the Web Admin admin is nearly full."
              description: "Free space on the file system of its data directory. Sites keep their readings while it is full."
  - interval: 1m
    input_series:
      - {series: 'quire_admin_backup_failed{job="quire-admin", instance="admin"}', values: 0x5 1x100}
    alert_rule_test:
      - {alertname: QuireAdminBackupFailed, eval_time: 93m}
      - alertname: QuireAdminBackupFailed
        eval_time: 99m
        exp_alerts:
          - exp_labels: {severity: warning, job: quire-admin, instance: admin}
            exp_annotations:
              summary: "The daily backup of admin fails."
              description: "`journalctl -u quire-admin` says why. It is tried again every hour."
  - interval: 1m
    input_series:
      - {series: 'quire_admin_destinations_failing{job="quire-admin", instance="admin"}', values: 0x5 1x40}
    alert_rule_test:
      - {alertname: QuireDeliveriesFailing, eval_time: 33m}
      - alertname: QuireDeliveriesFailing
        eval_time: 39m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "Mailboxes and webhooks that accept no messages: 1."
              description: "The Web Admin's Notifications page has the last error of each."
  - interval: 1m
    input_series:
      - {series: 'quire_admin_deliveries_given_up{job="quire-admin", instance="admin"}', values: 0x5 1x15}
    alert_rule_test:
      - {alertname: QuireDeliveriesGivenUp, eval_time: 8m}
      - alertname: QuireDeliveriesGivenUp
        eval_time: 14m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "Alerts and bills that were not delivered: 1."
              description: "`quire-admin deliveries --state failed` lists them. Send them again from the delivery log."
  - interval: 1m
    input_series:
      - {series: 'quire_admin_rollout_stopped{job="quire-admin", instance="admin"}', values: 0x5 1x15}
    alert_rule_test:
      - {alertname: QuireRolloutStopped, eval_time: 8m}
      - alertname: QuireRolloutStopped
        eval_time: 14m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "The roll-out of a release has stopped."
              description: "`quire-admin rollout status` names the site and the reason. Resume or cancel the roll-out."
  - interval: 1m
    input_series:
      - {series: 'quire_admin_billing_held{job="quire-admin", instance="admin"}', values: 0x5 1x70}
    alert_rule_test:
      - {alertname: QuireBillingHeld, eval_time: 63m}
      - alertname: QuireBillingHeld
        eval_time: 69m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "Bills wait since a restore of the Web Admin."
              description: "Open Recovery from the Web Admin's home page. It names what they wait for."
