# As alerts.test.yml, for the alerts that take hours.
rule_files:
  - alerts.yml
evaluation_interval: 1m

tests:
  - name: A backup counts for 26 hours, also if the nodes restart after it.
    interval: 5m
    input_series:
      - series: 'kvtwist_backup_timestamp_seconds{job="kvtwist", instance="a"}'
        values: "0x119 36000x10 0x400"
    alert_rule_test:
      - {eval_time: 35h, alertname: BackupTooOld}
      - eval_time: 38h
        alertname: BackupTooOld
        exp_alerts:
          - exp_labels: {job: kvtwist, severity: warning}
            exp_annotations:
              summary: "No backup was completed in the last 26 hours."
              description: "Look at the job that runs `kvcli backup`."
              runbook: "docs/operations/backup.md#back-up-every-day"

  - name: One of the two certificates of a proxy, in a job of its own, ends tomorrow.
    interval: 1m
    input_series:
      - series: 'kvtwist_certificate_expiry_timestamp_seconds{job="kvhttp", instance="p", option="tls-cert"}'
        values: "86400x2"
      - series: 'kvtwist_certificate_expiry_timestamp_seconds{job="kvhttp", instance="p", option="cert"}'
        values: "8640000x2"
    alert_rule_test:
      - eval_time: 1m
        alertname: CertificateExpires
        exp_alerts:
          - exp_labels: {job: kvhttp, instance: p, option: tls-cert, severity: warning}
            exp_annotations:
              summary: "The certificate of p expires in less than 30 days."
              description: "Make a new one, for a node with `kvcli cert node NAME --force`, and replace the file. For a proxy, the label `option` names the file."
              runbook: "docs/operations/security.md#renew-a-certificate"

  - name: Two nodes see a client's old certificate, until it is renewed.
    interval: 1m
    input_series:
      - series: 'kvtwist_expiring_certificates{job="kvtwist", instance="a", kind="client"}'
        values: "0 1 1 0"
      - series: 'kvtwist_expiring_certificates{job="kvtwist", instance="b", kind="client"}'
        values: "0 1 0 0"
    alert_rule_test:
      - {eval_time: 0m, alertname: ClientCertificateExpires}
      - {eval_time: 3m, alertname: ClientCertificateExpires}
      - eval_time: 1m
        alertname: ClientCertificateExpires
        exp_alerts:
          - exp_labels: {job: kvtwist, kind: client, severity: warning}
            exp_annotations:
              summary: "A caller's certificate expires soon (client)."
              description: "Run `kvcli status` as an admin to see whose it is, and renew it."
              runbook: "docs/operations/runbooks.md#a-client-certificate-expires"

  - name: A certificate that ends in 30 days and 10 minutes.
    interval: 1m
    input_series:
      - series: 'kvtwist_certificate_expiry_timestamp_seconds{job="kvtwist", instance="a"}'
        values: "2592600x20"
    alert_rule_test:
      - {eval_time: 9m, alertname: CertificateExpires}
      - eval_time: 11m
        alertname: CertificateExpires
        exp_alerts:
          - exp_labels: {job: kvtwist, instance: a, severity: warning}
            exp_annotations:
              summary: "The certificate of a expires in less than 30 days."
              description: "Make a new one, for a node with `kvcli cert node NAME --force`, and replace the file. For a proxy, the label `option` names the file."
              runbook: "docs/operations/security.md#renew-a-certificate"
