# Alert rules for p2p-node. Add `rule_files: [alerts.yml]` to prometheus.yml. `promtool check rules` validates this
# file, and `promtool test rules alerts_test.yml` tests when each alert fires and resolves.
groups:
  - name: p2p-node
    rules:
      # To exempt a laptop that sleeps at night, add `labels: {sleeps: "yes"}` to its target.
      - alert: P2pNodeDown
        expr: up{job="p2p-node", sleeps!="yes"} == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not responding"
          description: Its copies will be replaced automatically. Keep the other machines running until then.
      # The second condition exempts networks that never had enough machines for the wanted copies.
      - alert: P2pNodeCopiesMissing
        expr: >-
          p2p_node_under_replicated_chunks > 0
          and max_over_time(p2p_node_storing_peers[30d]) + 1 >= p2p_node_wanted_copies
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has had files with too few copies for two hours"
          description: Run `p2p-node status` on it. Check that the other machines are online and not full.
      - alert: P2pNodeBehind
        expr: p2p_node_missing_chunks > 0 and increase(p2p_node_repaired_bytes_total[1h]) == 0
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot fetch the copies that it should hold"
          description: The machines that have the data are unreachable. For details, run `p2p-node peers` on it.
      - alert: P2pNodeDiskNotWritable
        expr: p2p_node_disk_writable == 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk"
          description: The disk is read-only, failing or full. Run `p2p-node status` (docs/trouble/disk-dies.md).
      - alert: P2pNodeDiskErrors
        expr: increase(p2p_node_disk_errors_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: The disk on {{ $labels.instance }} is reporting I/O errors
          description: Other machines have copies of its files. Replace the disk soon (docs/trouble/disk-dies.md).
      - alert: P2pNodeDiskFilling
        expr: p2p_node_disk_free_bytes < 0.05 * p2p_node_disk_size_bytes
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has less than 5% free disk space"
          description: Free space or move the data directory to a larger disk. Capacity adjusts automatically.
      - alert: P2pNodeDiskDamages
        expr: p2p_node_damaged_chunks > 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: The disk on {{ $labels.instance }} has damaged chunks that were not repaired
          description: Run `p2p-node verify` on it. Replace the disk if this recurs (docs/trouble/disk-dies.md).
      - alert: P2pNodeNearlyFull
        expr: p2p_node_chunks_disk_bytes > 0.9 * p2p_node_capacity_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has used 90% of its capacity"
          description: Raise --capacity, add a machine, or remove files that are no longer needed.
      - alert: P2pNodeAlone
        expr: p2p_node_storing_peers == 0 and p2p_node_chunks > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not connected to any other machine that stores copies"
          description: Files added on this machine have no second copy.
      - alert: P2pNodeWorkFailed
        expr: p2p_node_work_failed > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: the background task \"{{ $labels.work }}\" has crashed"
          description: Restart the daemon, and report the bug with its log.
      - alert: P2pNodeCatalogueFull
        expr: p2p_node_catalogue_full > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The catalogue on {{ $labels.instance }} is full
          description: Restart every daemon with a higher value for --catalogue-entries.
      - alert: P2pNodeChangesWait
        expr: p2p_node_sync_attention + p2p_node_unpublished_names > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: Changes on {{ $labels.instance }} are not being saved
          description: Run `p2p-node status` on that machine to see why.
