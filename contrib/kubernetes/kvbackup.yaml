# A daily backup, of which seven are kept. Needs kvtwist.yaml in the same namespace, and the Secret kvbackup.
# See docs/operations/kubernetes.md.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: kvbackup
  labels: { app.kubernetes.io/name: kvbackup }
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: { storage: 30Gi } # for 15 backups: after a restore, the old cluster's seven stay
---
# No CronJob, because the files can be fetched only from a pod that runs.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kvbackup
spec:
  replicas: 1
  strategy: { type: Recreate }
  selector:
    matchLabels: { app.kubernetes.io/name: kvbackup }
  template:
    metadata:
      labels: { app.kubernetes.io/name: kvbackup }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: kvbackup
          image: kvtwist:0.12.0 # as you have pushed it
          command: [kvcli, backup, --every=1d, --keep=7, /var/lib/kvtwist]
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: DOMAIN, value: "kvtwist.$(NAMESPACE).svc" }
            - name: KVTWIST_PEERS
              value: kvtwist-0.$(DOMAIN):8001,kvtwist-1.$(DOMAIN):8001,kvtwist-2.$(DOMAIN):8001
            - { name: KVTWIST_CERT, value: /etc/kvbackup/backup.pem }
          resources:
            requests: { cpu: 100m, memory: 128Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: backups, mountPath: /var/lib/kvtwist }
            - { name: secrets, mountPath: /etc/kvbackup, readOnly: true }
      volumes:
        - name: backups
          persistentVolumeClaim: { claimName: kvbackup }
        - name: secrets
          secret: { secretName: kvbackup, defaultMode: 0440 }
