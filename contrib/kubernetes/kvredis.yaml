# Needs kvtwist.yaml in the same namespace, and the Secret kvredis. See docs/operations/proxies.md.
apiVersion: v1
kind: Service
metadata:
  name: kvredis
spec:
  selector: { app.kubernetes.io/name: kvredis }
  ports:
    - { name: redis, port: 6379 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvredis
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: kvredis }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kvredis
spec:
  replicas: 2
  selector:
    matchLabels: { app.kubernetes.io/name: kvredis }
  template:
    metadata:
      labels: { app.kubernetes.io/name: kvredis }
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      shareProcessNamespace: true # as PID 1, a proxy would ignore SIGTERM while it starts
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: { app.kubernetes.io/name: kvredis }
      containers:
        - name: kvredis
          image: kvtwist:0.12.0 # as you have pushed it
          command: [twistd, --nodaemon, kvredis]
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: DOMAIN, value: "kvtwist.$(NAMESPACE).svc" }
            - { name: KVREDIS_ADDR, value: "0.0.0.0:6379" } # for IPv6 pods: [::], here and in the next line
            - { name: KVREDIS_HTTP, value: "0.0.0.0:8101" }
            - name: KVREDIS_PEERS
              value: kvtwist-0.$(DOMAIN):8001,kvtwist-1.$(DOMAIN):8001,kvtwist-2.$(DOMAIN):8001
            - { name: KVREDIS_CERT, value: /etc/kvredis/kvredis.pem }
            - { name: KVREDIS_TLS_CERT, value: /etc/kvredis/kvredis-tls.pem }
            - { name: KVREDIS_PASSWORD_FILE, value: /etc/kvredis/kvredis.secret }
            - { name: KVREDIS_LOG, value: json }
          ports:
            - { name: redis, containerPort: 6379 }
            - { name: http, containerPort: 8101 }
          livenessProbe:
            httpGet: { path: /health/live, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /health/ready, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            preStop: # until the Service sends no new connections
              exec: { command: [sleep, "5"] }
          resources:
            requests: { cpu: 500m, memory: 256Mi }
            limits: { memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: secrets, mountPath: /etc/kvredis, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: kvredis, defaultMode: 0440 }
