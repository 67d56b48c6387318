# The alerts of docs/monitoring.md, for `rule_files` of Prometheus.
#
# Scrape each cluster as one job whose name contains "biplane". BiplaneDiskFills needs the node
# exporter: change its mount point to the one that holds the data folder. BiplaneBackupNeverSucceeded
# needs kube-state-metrics, and BiplaneStandbyOld a collector for the gauges of each standby.
groups:
  - name: biplane
    rules:
      # The second term is for a primary that cannot be scraped, but that the other nodes hear.
      - alert: BiplaneNoPrimary
        expr: sum by (job) (biplane_group_leads{group="metadata"}) == 0 and max by (job) (biplane_serving) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} leads the metadata group with a quorum"
          description: "Writes wait. Fewer than a majority run, or they do not reach each other; look at biplane_link_up."
      # Prometheus does not record why a scrape failed, and no other rule can fire meanwhile.
      - alert: BiplaneScrapesFail
        expr: max by (job) (up{job=~".*biplane.*"}) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "No node of {{ $labels.job }} can be scraped"
          description: "The targets page of Prometheus says why. With status 401 the nodes run, and the token has expired or was deleted. If they do not answer, the cluster is down."
      # Pods that vanish are no targets any more, so no scrape fails.
      - alert: BiplaneTargetsGone
        expr: max by (job) (max_over_time(up{job=~".*biplane.*"}[1d])) unless max by (job) (up)
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus finds no node of {{ $labels.job }} any more"
          description: "Its pods, or its Service or ServiceMonitor, are gone. If that was meant, the alert ends after a day."
      - alert: BiplaneNodeDown
        expr: up{job=~".*biplane.*"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer, or refuses the scrape"
          description: "The cluster has one failure less to spare. Bring the node back or replace it. If it answers 401, renew the scraper's token."
      - alert: BiplaneLinkDown
        expr: biplane_link_up == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no link to {{ $labels.name }}"
          description: "The cluster has one failure less to spare. Check that node and the network."
      - alert: BiplaneNotReady
        expr: biplane_ready == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not become ready"
          description: "biplane_unready and `biplane status` give the reasons; --watch shows whether the lag shrinks."
      # A move takes seconds, and 0.11 clients give up after 30 s.
      - alert: BiplaneFrozen
        expr: max by (job) (biplane_frozen) == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.job }} is frozen, and refuses all applications"
          description: "Finish the move to its successor and stop these nodes. If no successor serves, run `biplane freeze --undo`."
      - alert: BiplaneNeedsOperator
        expr: biplane_needs_operator == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} needs an operator"
          description: "`biplane status` names the group and the `biplane recover` command."
      - alert: BiplanePossibleLoss
        expr: increase(biplane_possible_losses_total[1h]) > 0 or (biplane_possible_losses_total > 0 and biplane_uptime_seconds < 3600)
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} may have lost messages"
          description: "The log names the partitions. Send their last messages again, and check that their topics are persisted."
      - alert: BiplaneDiskFull
        expr: biplane_unready{reason="disk_full"} > 0
        labels: { severity: critical }
        annotations:
          summary: "The disk of {{ $labels.instance }} is full"
          description: "The node refuses sends. Delete or purge topics, or grow the file system. `biplane status` says if log files take the space."
      - alert: BiplaneFallsBehind
        expr: deriv(biplane_partition_lag_operations[2m]) > 0 and biplane_partition_lag_operations > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} falls behind"
          description: "Its disk or its network is too slow for the load."
      - alert: BiplaneViewsChange
        expr: max without (scope) (changes(biplane_view_changes_total[10m])) > 5
        labels: { severity: warning }
        annotations:
          summary: "Views change all the time at {{ $labels.instance }}"
          description: "Nodes lose each other, or are stopped for seconds. Look for overloaded hosts."
      - alert: BiplaneFramesDropped
        expr: rate(biplane_mesh_events_total{kind="dropped_queue_full"}[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} drops frames"
          description: "A peer takes less than it is sent."
      - alert: BiplaneNodesDisagree
        expr: biplane_warnings{warning=~"settings_differ|clock_skew"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} warns of {{ $labels.warning }}"
          description: "biplane status names the nodes and the remedy."
      - alert: BiplaneDiskSlow
        expr: histogram_quantile(0.99, rate(biplane_disk_sync_seconds_bucket[5m])) > 0.1
        labels: { severity: warning }
        annotations:
          summary: "Syncs ({{ $labels.of }}) are slow at {{ $labels.instance }}"
          description: "Writes wait for the disk. It has another load, or it is dying."
      - alert: BiplaneDiskBehind
        expr: increase(biplane_disk_behind_seconds_total[5m]) > 3
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} does not keep up"
          description: "The node holds back acknowledgements until its disk has caught up. The disk is too slow for the load, hangs, or fails; biplane status names an error."
      - alert: BiplaneFramesCorrupted
        expr: increase(biplane_seal_failures_total{kind=~"frame|prepare"}[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: "Frames arrive corrupted at {{ $labels.instance }}"
          description: "They were rejected, but a network card, a cable or memory fails. biplane_link_frames_refused_total names the peer."
      - alert: BiplaneDataDamaged
        expr: increase(biplane_damage_found_total[1h]) > 0 or increase(biplane_partitions_fenced_total[1h]) > 0 or (biplane_damage_found_total + biplane_partitions_fenced_total > 0 and biplane_uptime_seconds < 3600)
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has found damaged data"
          description: "The node repairs it from its peers. Replace the disk if it happens again."
      - alert: BiplaneHandshakesFail
        expr: increase(biplane_mesh_events_total{kind="handshakes_failed"}[5m]) > 10
        labels: { severity: warning }
        annotations:
          summary: "Handshakes fail at {{ $labels.instance }}"
          description: "A node has a wrong secret or certificate, or a host outside the cluster connects."
      # Set the threshold to your load. The second term is for a scraper that sees no names.
      - alert: BiplaneConsumerLags
        expr: (max without (instance, pod) (biplane_consumer_lag_messages) or on (job) max by (job) (biplane_consumer_lag_max_messages)) > 10000
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A consumer is {{ $value }} messages behind{{ if $labels.topic }}: {{ $labels.consumer }} in {{ $labels.stream }}/{{ $labels.topic }}{{ end }}"
          description: "It has stopped or is too slow. `biplane lag --partitions` shows where."
      # Raise the threshold for groups that read on a schedule.
      - alert: BiplaneGroupStalled
        expr: (max without (instance, pod) (biplane_consumer_stalled_seconds) >= 300) or on (job) (max by (job) (biplane_consumer_stalled_max_seconds) >= 300)
        labels: { severity: warning }
        annotations:
          summary: "A group has unread messages and has not moved for {{ $value }} s{{ if $labels.topic }}: {{ $labels.consumer }} in {{ $labels.stream }}/{{ $labels.topic }}{{ end }}"
          description: "A member hangs, or none runs. `biplane group describe` shows each member's partitions and address."
      - alert: BiplaneAccessRefused
        expr: sum by (job, reason) (increase(biplane_access_refused_total[5m])) > 10
        labels: { severity: warning }
        annotations:
          summary: "Logins or requests are refused: {{ $labels.reason }}"
          description: "An application has a wrong credential or lacks a right, or somebody guesses. The log lines of `biplane_audit` name user and address."
      - alert: BiplaneRetentionBlocked
        expr: max by (job) (biplane_warnings{warning="retention_blocked"}) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "A consumer offset keeps old messages on the disks of {{ $labels.job }}"
          description: "`biplane status` names the consumer and the `biplane release` command."
      # The second term is for messages that a node deletes before its first scrape.
      - alert: BiplaneUnreadMessagesDeleted
        expr: max by (job) (increase(biplane_retention_skipped_messages_total[1h]) > 0 or (biplane_retention_skipped_messages_total > 0 and biplane_uptime_seconds < 3600))
        labels: { severity: warning }
        annotations:
          summary: "Strict retention has deleted messages of {{ $labels.job }} that a consumer had not read"
          description: "The log names the partition and the consumer. Speed the consumer up, raise the topic's limits, or delete a group that is no longer needed."
      # For daily backups. A node forgets the time when it restarts, so the rule looks back.
      - alert: BiplaneBackupOverdue
        expr: time() - max by (job) (max_over_time((biplane_backup_completed_timestamp_seconds != 0)[14d:5m])) > 26 * 3600
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The last backup of {{ $labels.job }} was completed {{ $value | humanizeDuration }} ago"
          description: "The scheduled `biplane backup` fails, hangs or no longer runs. Its output says why."
      - alert: BiplaneBackupNeverSucceeded
        expr: time() - kube_cronjob_created{cronjob=~".*biplane.*-backup"} > 26 * 3600 unless on (namespace, cronjob) kube_cronjob_status_last_successful_time
        labels: { severity: warning }
        annotations:
          summary: "The CronJob {{ $labels.namespace }}/{{ $labels.cronjob }} has never completed a backup"
          description: "The logs or the events of its pods say why."
      # Set the threshold to what you can afford to lose. It also fires during a long first copy.
      - alert: BiplaneStandbyOld
        expr: time() - biplane_standby_current_timestamp_seconds > 30 * 60
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "The standby on {{ $labels.instance }} lacks more than the last 30 minutes"
          description: "The feed or the standby has stopped, or cannot reach the backup. Their output says why."
      # A short-lived certificate is usually renewed with a third of its lifetime left.
      - alert: BiplaneCertificateExpires
        expr: biplane_certificate_expiry_timestamp_seconds - time() < 14 * 86400 unless biplane_certificate_expiry_timestamp_seconds - time() > biplane_certificate_lifetime_seconds / 4
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.listener }} certificate of {{ $labels.instance }} has {{ $value | humanizeDuration }} left"
          description: "Replace its files; the node needs no restart."
      - alert: BiplaneTokenExpires
        expr: min by (job, user, token) (biplane_token_expiry_timestamp_seconds) - time() < 7 * 86400
        labels: { severity: warning }
        annotations:
          summary: "Token {{ $labels.token }} of user {{ $labels.user }} is in use, and has expired or has less than 7 days left"
          description: "Give its applications a new token. With an expired one they cannot log in again, as they may have to when a node restarts."
      - alert: BiplaneReloadFailed
        expr: biplane_warnings{warning="reload_failed"} > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot use a changed certificate or configuration file"
          description: "It goes on with the old one, but may not start again. `biplane status` names the file."
      - alert: BiplaneDiskFills
        expr: node_filesystem_avail_bytes{mountpoint=~"/var/lib/biplane.*"} / node_filesystem_size_bytes < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.mountpoint }} of {{ $labels.instance }} has less than 10 % free"
          description: "Shorten retention, delete segments, or grow the file system."
