groups:
  - name: almadia
    rules:
      - alert: HostIsDown
        expr: up{job="wallet"} == 0
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} does not answer. Stop no further host."
      # A host that is back within two minutes never counts as down.
      - alert: HostKeepsRestarting
        expr: changes(process_start_time_seconds{job="wallet"}[30m]) > 3
        annotations:
          summary: "{{ $labels.instance }} keeps restarting. Read the end of each run in its log, and check its limit of memory."
      - alert: HostHasProblems
        expr: almadia_problems > 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} has problems. `almadiactl health` shows their remedies."
      - alert: WritesAreInDoubt
        expr: rate(almadia_writes_total{outcome="unknown"}[5m]) > 0
        for: 10m
        annotations:
          summary: "Writes through {{ $labels.instance }} end without a result. Check `almadiactl health`."
      - alert: LeadersKeepChanging
        expr: increase(almadia_leader_changes_total[10m]) > 2 * almadia_groups + 5
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} sees many elections. Check the network and the disks, or raise `election_timeout`."
      - alert: ApplyingFallsBehind
        expr: almadia_apply_lag_entries > 10000
        for: 10m
        annotations:
          summary: "The services on {{ $labels.instance }} are slower than their writes."
      - alert: EffectsFail
        expr: rate(almadia_effects_total{outcome="failed"}[10m]) > 0
        for: 30m
        annotations:
          summary: "Effects keep failing on {{ $labels.instance }}. Its log has their errors."
      - alert: FileWasDamaged
        expr: increase(almadia_damaged_files_total[1h]) > 0
        annotations:
          summary: "{{ $labels.instance }} has found a damaged file. Check its disk."
      - alert: CallersAreRefused
        expr: rate(almadia_http_refusals_total{reason=~"connections|watches|memory"}[5m]) > 0
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} is at its limit of {{ $labels.reason }}. Raise it, or add a host."
      # A certificate may live for less than a week. So these three also wait for the last sixth of its lifetime.
      - alert: CertificateExpires
        expr: almadia_http_certificate_expiry_seconds - time() < 7 * 24 * 3600 unless almadia_http_certificate_needs_renewal == 0
        annotations:
          summary: "A certificate in the HTTP chain of {{ $labels.instance }} expires within a week. Replace its files."
      - alert: HostCertificateExpires
        expr: >-
          almadia_certificate_expiry_seconds - time() < 7 * 24 * 3600
          unless almadia_certificate_expiry_seconds - time() > almadia_certificate_lifetime_seconds / 6
        annotations:
          summary: "The certificate of {{ $labels.instance }} for other hosts expires within a week. Replace its files."
      # A new CA must reach each host and each client, so this alert comes earlier.
      - alert: IssuerCertificateExpires
        expr: >-
          almadia_certificate_issuer_expiry_seconds - time() < 14 * 24 * 3600
          unless almadia_certificate_issuer_expiry_seconds - time() > almadia_certificate_issuer_lifetime_seconds / 6
        annotations:
          summary: "The CA or an intermediate certificate of {{ $labels.instance }} expires within two weeks. Replace it."
      - alert: DiskFills
        expr: almadia_disk_free_bytes < 0.1 * almadia_disk_size_bytes
        for: 10m
        annotations:
          summary: "The disk of {{ $labels.instance }} is 90% full. Free some space, or add a host."
      - alert: GroupsHaveNoLeader
        expr: almadia_groups_without_leader > 0
        for: 2m
        annotations:
          summary: "Groups on {{ $labels.instance }} have no leader. `almadiactl groups` lists them."
      - alert: RequestsFail
        expr: rate(almadia_http_requests_total{status=~"424|5.."}[5m]) > 0.1
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} answers with the status {{ $labels.status }}. Check `almadiactl health`."
      - alert: DiskIsSlow
        expr: histogram_quantile(0.9, rate(almadia_log_write_seconds_bucket[5m])) > 0.1
        for: 10m
        annotations:
          summary: "The writes of {{ $labels.instance }} to its log take more than 100 ms. Check its disk."
      - alert: PeerIsSlow
        expr: histogram_quantile(0.9, rate(almadia_peer_round_trip_seconds_bucket[5m])) > 0.25
        for: 10m
        annotations:
          summary: "Round trips from {{ $labels.instance }} to {{ $labels.peer }} are slow. Look for packet loss or a full link."
