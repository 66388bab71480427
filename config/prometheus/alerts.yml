# Prometheus alerting rules, each with a suggested action. Load them with `rule_files`; see docs/operation/service.md for the full
# configuration. The rules assume that the scrape job is named `coterie`.
groups:
  - name: coterie
    rules:
      - alert: CoterieDaemonDown
        expr: up{job="coterie"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The daemon on {{ $labels.instance }} is not responding
          action: Run `coterie doctor` on that machine, and check `journalctl -u coterie`.

      - alert: CoterieMemberMissing
        expr: max by (job) (coterie_members_missing) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} machine(s) went offline unexpectedly"
          action: "Run `coterie peer list` to identify them. Their jobs were reassigned to other machines."

      - alert: CoterieJobsWait
        expr: >-
          max by (job) (coterie_jobs_queued_oldest_seconds) > 900
          and sum by (job) (coterie_slots_free) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A job has been queued for {{ $value | humanizeDuration }} although slots are free
          action: "Find the job with `coterie top`. `coterie explain RUN` shows which label or policy blocks it."

      - alert: CoterieScheduleFails
        expr: max by (job, workflow) (coterie_schedule_due_since_success) >= 2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.workflow }} has been due {{ $value }} times since its last success"
          action: "Find its last run with `coterie workflow registered`. `coterie status RUN` shows what failed."

      - alert: CoterieDiskFull
        expr: coterie_disk_free_bytes / coterie_disk_size_bytes < 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The data disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} free space
          action: Free up space, because the daemon stops if it cannot write. `cache_bytes_max` limits its caches.

      - alert: CoterieRepositoryFails
        expr: max by (job) (coterie_repositories_failing) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Repositories that cannot be polled or reported: {{ $value }}"
          action: "Run `coterie repository list` to find the cause, such as an expired token."

      - alert: CoterieGitHubUnread
        expr: coterie_github_queue_silent_seconds > 180
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: GitHub's job queue for {{ $labels.place }} has not responded for {{ $value | humanizeDuration }}
          action: "Run `coterie github status` to find the cause, such as an expired token or a network problem."
