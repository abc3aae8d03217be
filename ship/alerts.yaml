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
          summary: "tandem on {{ $labels.instance }} does not answer"
          description: "The other nodes go on with its answers. Look at its log; `tandem doctor` on it says what it lacks."
      - alert: TandemRequestsFail
        expr: sum by (instance) (rate(tandem_requests_total{outcome="error"}[5m])) / sum by (instance) (rate(tandem_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "more than 5 % of the requests at {{ $labels.instance }} fail"
          description: "outcome=error is a fault of the node. Its log has each under the request's id."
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
          summary: "the first token of {{ $labels.model }} takes more than 10 s for one request in twenty"
          description: "`tandem trace` shows which part takes long: queue, fetch, or prefill."
      - alert: TandemAnswersMoved
        expr: increase(tandem_requests_moved_total[15m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "answers had to be finished by other nodes"
          description: "A node was lost in the middle of answers, more than once. Check its power, its network and its log."
      - alert: TandemKVDamaged
        expr: increase(tandem_kv_corrupt_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "kept KV blocks on {{ $labels.instance }} ({{ $labels.tier }}) did not verify"
          description: "They were deleted and computed again; no answer was wrong. On disk it is the disk, in memory the memory: test it."
      - alert: TandemKVCheckDiffers
        expr: increase(tandem_kv_checks_total{result="different"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "a restored prompt on {{ $labels.instance }} gave another text than the computed one"
          description: "This must not happen. Copy the folder kv of its data folder, start the node with --kv-ram 0 (which deletes what is there) until it is understood, and report it with the log."
      - alert: TandemKVTransfersFail
        expr: sum by (instance) (rate(tandem_kv_moves_total{outcome!="complete"}[15m])) / sum by (instance) (rate(tandem_kv_moves_total[15m])) > 0.2
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "more than a fifth of the KV transfers to {{ $labels.instance }} do not complete"
          description: "What does not come is computed, so answers are right but later. `tandem doctor PEER` checks the way."
      - alert: TandemPanics
        expr: increase(tandem_panics_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "a request at {{ $labels.instance }} hit a fault in tandem"
          description: "The log has the stack; please report it."
      - alert: TandemModelDoesNotLoad
        expr: increase(tandem_model_loads_total{result="failed"}[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "a model could not be loaded on {{ $labels.instance }}"
          description: "The log says why; most often it does not fit: `tandem models` shows sizes."
