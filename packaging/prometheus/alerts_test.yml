# Tests when each rule of alerts.yml fires and resolves: `promtool test rules alerts_test.yml`. One sample per minute.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - name: a machine is down for two hours; a laptop sleeps; a printer is off
    interval: 1m
    input_series:
      - {series: 'up{job="p2p-node", instance="nas"}', values: "1x9 0x119 1x60"}
      - {series: 'up{job="p2p-node", instance="laptop", sleeps="yes"}', values: "1x9 0x119 1x60"}
      - {series: 'up{job="printers", instance="printer"}', values: "0x190"}
    alert_rule_test:
      - {alertname: P2pNodeDown, eval_time: 39m}
      - alertname: P2pNodeDown
        eval_time: 41m
        exp_alerts:
          - exp_labels: {severity: warning, instance: nas, job: p2p-node}
            exp_annotations:
              summary: "nas is not responding"
              description: "Its copies will be replaced automatically. Keep the other machines running until then."
      - {alertname: P2pNodeDown, eval_time: 131m}
  - name: one of four machines is lost, and its copies are replaced after three hours
    interval: 1m
    input_series:
      - {series: 'p2p_node_under_replicated_chunks{instance="nas"}', values: "0x9 750x179 0x60"}
      - {series: 'p2p_node_storing_peers{instance="nas"}', values: "3x9 2x240"}
      - {series: 'p2p_node_wanted_copies{instance="nas"}', values: "3x250"}
    alert_rule_test:
      - {alertname: P2pNodeCopiesMissing, eval_time: 129m}
      - alertname: P2pNodeCopiesMissing
        eval_time: 131m
        exp_alerts:
          - exp_labels: {severity: warning, instance: nas}
            exp_annotations:
              summary: "nas has had files with too few copies for two hours"
              description: "Run `p2p-node status` on it. Check that the other machines are online and not full."
      - {alertname: P2pNodeCopiesMissing, eval_time: 191m}
  - name: two machines, and three copies are wanted
    interval: 1m
    input_series:
      - {series: 'p2p_node_under_replicated_chunks{instance="nas"}', values: "750x300"}
      - {series: 'p2p_node_storing_peers{instance="nas"}', values: "1x300"}
      - {series: 'p2p_node_wanted_copies{instance="nas"}', values: "3x300"}
    alert_rule_test:
      - {alertname: P2pNodeCopiesMissing, eval_time: 300m}
  - name: copies are missing and repair stalls for some hours
    interval: 1m
    input_series:
      - {series: 'p2p_node_missing_chunks{instance="nas"}', values: "4096x250 4000-100x40 0x60"}
      - series: 'p2p_node_repaired_bytes_total{instance="nas"}'
        values: "0+1000000x60 60000000x190 60000000+1000000x100"
    alert_rule_test:
      - {alertname: P2pNodeBehind, eval_time: 235m}
      - alertname: P2pNodeBehind
        eval_time: 245m
        exp_alerts:
          - exp_labels: {severity: warning, instance: nas}
            exp_annotations:
              summary: "nas cannot fetch the copies that it should hold"
              description: "The machines that have the data are unreachable. For details, run `p2p-node peers` on it."
      - {alertname: P2pNodeBehind, eval_time: 255m}
  - name: a disk turns read-only for ten minutes
    interval: 1m
    input_series:
      - {series: 'p2p_node_disk_writable{instance="nas"}', values: "1x9 0x9 1x20"}
    alert_rule_test:
      - {alertname: P2pNodeDiskNotWritable, eval_time: 9m}
      - alertname: P2pNodeDiskNotWritable
        eval_time: 11m
        exp_alerts:
          - exp_labels: {severity: critical, instance: nas}
            exp_annotations:
              summary: "nas cannot write to its disk"
              description: "The disk is read-only, failing or full. Run `p2p-node status` (docs/trouble/disk-dies.md)."
      - {alertname: P2pNodeDiskNotWritable, eval_time: 21m}
  - name: a disk reports an I/O error
    interval: 1m
    input_series:
      - {series: 'p2p_node_disk_errors_total{instance="nas"}', values: "0x9 1x120"}
    alert_rule_test:
      - {alertname: P2pNodeDiskErrors, eval_time: 9m}
      - alertname: P2pNodeDiskErrors
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, instance: nas}
            exp_annotations:
              summary: "The disk on nas is reporting I/O errors"
              description: "Other machines have copies of its files. Replace the disk soon (docs/trouble/disk-dies.md)."
      - {alertname: P2pNodeDiskErrors, eval_time: 75m}
  - name: other programs fill a disk and free the space again
    interval: 1m
    input_series:
      - {series: 'p2p_node_disk_free_bytes{instance="nas"}', values: "10x9 4x29 10x20"}
      - {series: 'p2p_node_disk_size_bytes{instance="nas"}', values: "100x60"}
    alert_rule_test:
      - {alertname: P2pNodeDiskFilling, eval_time: 24m}
      - alertname: P2pNodeDiskFilling
        eval_time: 26m
        exp_alerts:
          - exp_labels: {severity: warning, instance: nas}
            exp_annotations:
              summary: "nas has less than 5% free disk space"
              description: "Free space or move the data directory to a larger disk. Capacity adjusts automatically."
      - {alertname: P2pNodeDiskFilling, eval_time: 41m}
  - name: a damaged chunk is not repaired for half an hour
    interval: 1m
    input_series:
      - {series: 'p2p_node_damaged_chunks{instance="nas"}', values: "0x9 1x29 0x60"}
    alert_rule_test:
      - {alertname: P2pNodeDiskDamages, eval_time: 24m}
      - alertname: P2pNodeDiskDamages
        eval_time: 26m
        exp_alerts:
          - exp_labels: {severity: critical, instance: nas}
            exp_annotations:
              summary: "The disk on nas has damaged chunks that were not repaired"
              description: "Run `p2p-node verify` on it. Replace the disk if this recurs (docs/trouble/disk-dies.md)."
      - {alertname: P2pNodeDiskDamages, eval_time: 41m}
  - name: a disk fills up, and then files are removed
    interval: 1m
    input_series:
      - {series: 'p2p_node_chunks_disk_bytes{instance="nas"}', values: "80x9 95x89 80x60"}
      - {series: 'p2p_node_capacity_bytes{instance="nas"}', values: "100x160"}
    alert_rule_test:
      - {alertname: P2pNodeNearlyFull, eval_time: 69m}
      - alertname: P2pNodeNearlyFull
        eval_time: 71m
        exp_alerts:
          - exp_labels: {severity: warning, instance: nas}
            exp_annotations:
              summary: "nas has used 90% of its capacity"
              description: "Raise --capacity, add a machine, or remove files that are no longer needed."
      - {alertname: P2pNodeNearlyFull, eval_time: 101m}
  - name: the other machines are offline for two hours
    interval: 1m
    input_series:
      - {series: 'p2p_node_storing_peers{instance="nas"}', values: "2x9 0x119 2x60"}
      - {series: 'p2p_node_chunks{instance="nas"}', values: "1000x190"}
    alert_rule_test:
      - {alertname: P2pNodeAlone, eval_time: 69m}
      - alertname: P2pNodeAlone
        eval_time: 71m
        exp_alerts:
          - exp_labels: {severity: warning, instance: nas}
            exp_annotations:
              summary: "nas is not connected to any other machine that stores copies"
              description: "Files added on this machine have no second copy."
      - {alertname: P2pNodeAlone, eval_time: 131m}
  - name: a worker panics, and the daemon is restarted
    interval: 1m
    input_series:
      - {series: 'p2p_node_work_failed{instance="nas", work="scrub"}', values: "0x9 1x29 0x60"}
      - {series: 'p2p_node_work_failed{instance="nas", work="upkeep"}', values: "0x100"}
    alert_rule_test:
      - {alertname: P2pNodeWorkFailed, eval_time: 9m}
      - alertname: P2pNodeWorkFailed
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: critical, instance: nas, work: scrub}
            exp_annotations:
              summary: "nas: the background task \"scrub\" has crashed"
              description: "Restart the daemon, and report the bug with its log."
      - {alertname: P2pNodeWorkFailed, eval_time: 41m}
  - name: the catalogue is full until its limit is raised
    interval: 1m
    input_series:
      - {series: 'p2p_node_catalogue_full{instance="nas"}', values: "0x9 1x89 0x60"}
    alert_rule_test:
      - {alertname: P2pNodeCatalogueFull, eval_time: 69m}
      - alertname: P2pNodeCatalogueFull
        eval_time: 71m
        exp_alerts:
          - exp_labels: {severity: warning, instance: nas}
            exp_annotations:
              summary: "The catalogue on nas is full"
              description: "Restart every daemon with a higher value for --catalogue-entries."
      - {alertname: P2pNodeCatalogueFull, eval_time: 101m}
  - name: the deletions of a synced folder wait until they are confirmed
    interval: 1m
    input_series:
      - {series: 'p2p_node_sync_attention{instance="nas"}', values: "0x9 1x89 0x60"}
      - {series: 'p2p_node_unpublished_names{instance="nas"}', values: "0x160"}
    alert_rule_test:
      - {alertname: P2pNodeChangesWait, eval_time: 69m}
      - alertname: P2pNodeChangesWait
        eval_time: 71m
        exp_alerts:
          - exp_labels: {severity: warning, instance: nas}
            exp_annotations:
              summary: "Changes on nas are not being saved"
              description: "Run `p2p-node status` on that machine to see why."
      - {alertname: P2pNodeChangesWait, eval_time: 101m}
