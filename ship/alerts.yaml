# Prometheus alert rules for tandem. Load with `rule_files: [alerts.yaml]`; scrape every
# node's /metrics under the job name "tandem", with a key whose scope is metrics.
# `go test ./node/internal/telemetry -run Dashboards` checks that all metrics named here exist.
groups:
  - name: tandem
    rules:
      - alert: TandemNodeDown
        expr: up{job="tandem"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "tandem on {{ $labels.instance }} is not responding"
          description: "Its requests fail over to the other nodes. Check its log and run `tandem doctor` on it."
      - alert: TandemRequestsFail
        expr: sum by (instance) (rate(tandem_requests_total{outcome="error"}[5m])) / sum by (instance) (rate(tandem_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "more than 5 % of the requests at {{ $labels.instance }} fail"
          description: "outcome=error counts server errors. The node's log lists each with its request id."
      - alert: TandemRequestsWait
        expr: sum by (instance) (tandem_queued_requests) > 4
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "requests wait for a slot at {{ $labels.instance }}"
          description: "Raise --parallel if memory allows, or add a node."
      - alert: TandemFirstTokenSlow
        expr: histogram_quantile(0.95, sum by (le, model) (rate(tandem_time_to_first_token_seconds_bucket[10m]))) > 10
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "p95 time to first token of {{ $labels.model }} is above 10 s"
          description: "`tandem trace` shows which phase is slow: queue, fetch, or prefill."
      - alert: TandemAnswersMoved
        expr: increase(tandem_requests_moved_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "requests repeatedly failed over to other nodes"
          description: "A node was lost during generation more than once. Check its power, its network and its log."
      - alert: TandemKVDamaged
        expr: increase(tandem_kv_corrupt_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "cached KV blocks on {{ $labels.instance }} ({{ $labels.tier }}) failed verification"
          description: "They were deleted and recomputed; no response was affected. Test the disk or RAM of that tier."
      - alert: TandemKVCheckDiffers
        expr: increase(tandem_kv_checks_total{result="different"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "a restored prompt on {{ $labels.instance }} produced different text than a full prefill"
          description: "If tandem status warns of a dropped prefix, a device has computed wrongly: see The answers are garbage in docs/troubleshooting.md. Otherwise report it with the log."
      - alert: TandemKVTransfersFail
        expr: sum by (instance) (rate(tandem_kv_moves_total{outcome!="complete"}[15m])) / sum by (instance) (rate(tandem_kv_moves_total[15m])) > 0.2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "more than a fifth of the KV transfers to {{ $labels.instance }} do not complete"
          description: "Missing blocks are recomputed, so responses are correct but slower. `tandem doctor PEER` checks the network path."
      - alert: TandemPanics
        expr: increase(tandem_panics_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "a request at {{ $labels.instance }} caused a panic in tandem"
          description: "The log has the stack; please report it."
      - alert: TandemModelDoesNotLoad
        expr: increase(tandem_model_loads_total{result="failed"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "a model could not be loaded on {{ $labels.instance }}"
          description: "The log says why; most often it does not fit: `tandem models` shows sizes."
