# Prometheus alert rules for Quire. They expect the jobs `quire` and `quire-admin` of docs/metrics.md.
groups:
  - name: quire
    rules:
      - alert: QuireNodeUnreachable
        expr: up{job="quire"} == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus cannot reach the node {{ $labels.instance }}."
          description: "Run `systemctl status quire` there. Its console must listen on an address that Prometheus reaches."
      - alert: QuireMemberDown
        expr: max by (site) (quire_members_down and quire_leader == 1) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The leader hears nothing from {{ $value }} of its nodes."
          description: "The other nodes do their work. `quire members` names them: start them, or `quire remove` them."
      - alert: QuireNoQuorum
        expr: max by (site) (quire_quorum) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has no quorum, and stores no readings."
          description: "Start the stopped nodes. If they are lost for good, see docs/recovery.md."
      # A cluster that never has three voters is not reported.
      - alert: QuireNoFailureTolerance
        expr: >
          max by (site) (quire_failure_tolerance) == 0
          and max by (site) (max_over_time(quire_failure_tolerance[7d])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The loss of one more voter would end the quorum."
          description: "Stop no node. `quire status` shows which one is offline or catching up."
      - alert: QuireBackupFailed
        expr: quire_backup_failed == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The daily backup of {{ $labels.instance }} fails."
          description: "`quire status` shows the reason."
      - alert: QuireDiskLow
        expr: quire_disk_low == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full."
          description: "Free space on the file system of its data directory."
      - alert: QuireSlowDisk
        expr: quire_fsync_p99_seconds > 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Synced writes of {{ $labels.instance }} take more than a second."
          description: "Fail-over slows down with them. Move the data directory to a faster local disk."
      - alert: QuireFrequentElections
        expr: max by (site) (changes(quire_term[1h])) > 10
        labels: {severity: warning}
        annotations:
          summary: "The cluster held more than ten elections in an hour."
          description: "Run `quire doctor`: it checks the links between the nodes, their disks and their clocks."
      # Lengthen the range `[1h]` for sites whose `check_in` is longer than that.
      - alert: QuireUploadStalled
        expr: >
          max by (site) (quire_outbox_pending > 0 and quire_enrolled == 1 and changes(quire_outbox_acked[1h]) == 0)
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Readings wait, and the Web Admin has confirmed none for an hour."
          description: "The cluster keeps them. `quire doctor` shows why the Web Admin cannot be reached."
      - alert: QuireDevicesSilent
        expr: >
          sum by (site) (increase(quire_snmp_packets_received_total[12h])) == 0
          and sum by (site) (increase(quire_snmp_packets_sent_total[12h])) > 0
          and max by (site) (quire_devices) > 0
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "No device has answered for twelve hours."
          description: "A firewall may block UDP port 161, or the credentials have changed. Run `quire doctor`."
      - alert: QuireNotificationsLost
        expr: sum by (site, target) (increase(quire_alert_notifications_total{outcome="given_up"}[1h])) > 0
        labels: {severity: warning}
        annotations:
          summary: "The cluster gave up an alert's {{ $labels.target }}."
          description: "`quire alerts` shows the last error of each target."
  - name: quire-admin
    rules:
      - alert: QuireAdminUnreachable
        expr: up{job="quire-admin"} == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot read the Web Admin {{ $labels.instance }}."
          description: "Check the service, its database and the expiry of Prometheus' token. Sites keep their readings meanwhile."
      - alert: QuireSitesOverdue
        expr: max(quire_admin_sites_overdue) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Sites that have not checked in: {{ $value }}."
          description: "The Web Admin's home page names them."
      - alert: QuireAdminClockWrong
        expr: abs(quire_admin_time_seconds - timestamp(quire_admin_time_seconds)) > 120
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The clocks of {{ $labels.instance }} and Prometheus differ by more than two minutes."
          description: "Synchronise both by NTP. The Web Admin's clock decides when a bill becomes final."
      - alert: QuireReadingConflicts
        expr: increase(quire_admin_readings_conflict_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "A site sent a known reading with other content."
          description: "Two copies of one node may be running. Run `quire doctor` at the site."
      - alert: QuireAdminDiskLow
        expr: quire_admin_disk_low == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of the Web Admin {{ $labels.instance }} is nearly full."
          description: "Free space on the file system of its data directory. Sites keep their readings while it is full."
      - alert: QuireAdminBackupFailed
        expr: quire_admin_backup_failed == 1
        for: 90m
        labels: {severity: warning}
        annotations:
          summary: "The daily backup of {{ $labels.instance }} fails."
          description: "`journalctl -u quire-admin` says why. It is tried again every hour."
      - alert: QuireDeliveriesFailing
        expr: max(quire_admin_destinations_failing) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Mailboxes and webhooks that accept no messages: {{ $value }}."
          description: "The Web Admin's Notifications page has the last error of each."
      - alert: QuireDeliveriesGivenUp
        expr: max(quire_admin_deliveries_given_up) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Alerts and bills that were not delivered: {{ $value }}."
          description: "`quire-admin deliveries --state failed` lists them. Send them again from the delivery log."
      - alert: QuireRolloutStopped
        expr: max(quire_admin_rollout_stopped) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The roll-out of a release has stopped."
          description: "`quire-admin rollout status` names the site and the reason. Resume or cancel the roll-out."
      - alert: QuireBillingHeld
        expr: max(quire_admin_billing_held) == 1
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "Bills wait since a restore of the Web Admin."
          description: "Open Recovery from the Web Admin's home page. It names what they wait for."
