# Tests for alerts.yml. Run them with: promtool test rules config/prometheus/alerts.test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a healthy coterie fires no alerts
    interval: 1m
    input_series:
      - {series: 'up{job="coterie", instance="a"}', values: '1x60'}
      - {series: 'coterie_members_missing{job="coterie", instance="a"}', values: '0x60'}
      - {series: 'coterie_jobs_queued_oldest_seconds{job="coterie", instance="a"}', values: '0+60x60'}
      - {series: 'coterie_slots_free{job="coterie", instance="a"}', values: '0x60'}
      - {series: 'coterie_schedule_due_since_success{job="coterie", instance="a", workflow="nightly"}', values: '1x60'}
      - {series: 'coterie_disk_free_bytes{job="coterie", instance="a"}', values: '50x60'}
      - {series: 'coterie_disk_size_bytes{job="coterie", instance="a"}', values: '100x60'}
      - {series: 'coterie_github_queue_silent_seconds{job="coterie", place="acme"}', values: '50x60'}
      - {series: 'coterie_repositories_failing{job="coterie", instance="a"}', values: '0x60'}
    alert_rule_test:
      - {eval_time: 1h, alertname: CoterieDaemonDown}
      - {eval_time: 1h, alertname: CoterieMemberMissing}
      - {eval_time: 1h, alertname: CoterieJobsWait}
      - {eval_time: 1h, alertname: CoterieScheduleFails}
      - {eval_time: 1h, alertname: CoterieDiskFull}
      - {eval_time: 1h, alertname: CoterieRepositoryFails}
      - {eval_time: 1h, alertname: CoterieGitHubUnread}
  - name: each alert fires after its delay, and only once if several machines report the same condition
    interval: 1m
    input_series:
      - {series: 'up{job="coterie", instance="a"}', values: '0x60'}
      - {series: 'coterie_members_missing{job="coterie", instance="a"}', values: '2x60'}
      - {series: 'coterie_members_missing{job="coterie", instance="b"}', values: '2x60'}
      - {series: 'coterie_jobs_queued_oldest_seconds{job="coterie", instance="a"}', values: '1200x60'}
      - {series: 'coterie_slots_free{job="coterie", instance="b"}', values: '1x60'}
      - {series: 'coterie_schedule_due_since_success{job="coterie", instance="a", workflow="nightly"}', values: '2x60'}
      - {series: 'coterie_disk_free_bytes{job="coterie", instance="a"}', values: '2x60'}
      - {series: 'coterie_disk_size_bytes{job="coterie", instance="a"}', values: '100x60'}
      - {series: 'coterie_github_queue_silent_seconds{job="coterie", place="acme"}', values: '200x60'}
      - {series: 'coterie_repositories_failing{job="coterie", instance="a"}', values: '1x60'}
      - {series: 'coterie_repositories_failing{job="coterie", instance="b"}', values: '1x60'}
    alert_rule_test:
      - {eval_time: 4m, alertname: CoterieDaemonDown}
      - eval_time: 6m
        alertname: CoterieDaemonDown
        exp_alerts:
          - exp_labels: {severity: warning, job: coterie, instance: a}
            exp_annotations:
              summary: The daemon on a is not responding
              action: Run `coterie doctor` on that machine, and check `journalctl -u coterie`.
      - {eval_time: 9m, alertname: CoterieMemberMissing}
      - eval_time: 11m
        alertname: CoterieMemberMissing
        exp_alerts:
          - exp_labels: {severity: warning, job: coterie}
            exp_annotations:
              summary: 2 machine(s) went offline unexpectedly
              action: "Run `coterie peer list` to identify them. Their jobs were reassigned to other machines."
      - eval_time: 6m
        alertname: CoterieJobsWait
        exp_alerts:
          - exp_labels: {severity: warning, job: coterie}
            exp_annotations:
              summary: A job has been queued for 20m 0s although slots are free
              action: "Find the job with `coterie top`. `coterie explain RUN` shows which label or policy blocks it."
      - eval_time: 16m
        alertname: CoterieScheduleFails
        exp_alerts:
          - exp_labels: {severity: warning, job: coterie, workflow: nightly}
            exp_annotations:
              summary: nightly has been due 2 times since its last success
              action: "Find its last run with `coterie workflow registered`. `coterie status RUN` shows what failed."
      - eval_time: 6m
        alertname: CoterieDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, job: coterie, instance: a}
            exp_annotations:
              summary: The data disk of a has 2% free space
              action: Free up space, because the daemon stops if it cannot write. `cache_bytes_max` limits its caches.
      - eval_time: 6m
        alertname: CoterieRepositoryFails
        exp_alerts:
          - exp_labels: {severity: warning, job: coterie}
            exp_annotations:
              summary: "Repositories that cannot be polled or reported: 1"
              action: "Run `coterie repository list` to find the cause, such as an expired token."
      - eval_time: 3m
        alertname: CoterieGitHubUnread
        exp_alerts:
          - exp_labels: {severity: warning, job: coterie, place: acme}
            exp_annotations:
              summary: GitHub's job queue for acme has not responded for 3m 20s
              action: "Run `coterie github status` to find the cause, such as an expired token or a network problem."
