# Workers of the application shop. Needs kvtwist.yaml in the same namespace, and the Secret shop.
# See docs/operations/kubernetes.md.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kvworker
spec:
  replicas: 2
  # A worker has no probe. Keep this above the time of your imports, so that an image that fails in them stops no worker.
  minReadySeconds: 20
  strategy:
    rollingUpdate: { maxUnavailable: 0 }
  selector:
    matchLabels: { app.kubernetes.io/name: kvworker }
  template:
    metadata:
      labels: { app.kubernetes.io/name: kvworker }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      shareProcessNamespace: true # the pod's first process then reaps the orphans of killed jobs
      terminationGracePeriodSeconds: 30 # keep this 15 s above --grace
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      containers:
        - name: kvworker
          image: shop:1 # has kvtwist installed, and your modules in its working directory
          command: [kvcli, queue, work]
          args: ["billing:HANDLERS", --concurrency=2, --job-timeout=5m, --grace=15s]
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: KVTWIST_PEERS, value: "kvtwist.$(NAMESPACE).svc:8001" }
            - { name: KVTWIST_CERT, value: /etc/shop/shop.pem }
            - { name: PYTHONUNBUFFERED, value: "1" }
          resources:
            requests: { cpu: 500m, memory: 256Mi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: secrets, mountPath: /etc/shop, readOnly: true }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - name: secrets
          secret: { secretName: shop, defaultMode: 0440 }
        - { name: tmp, emptyDir: {} }
