# Needs kvtwist.yaml in the same namespace, and the Secret kvhttp. See docs/operations/proxies.md.
apiVersion: v1
kind: Service
metadata:
  name: kvhttp
spec:
  selector: { app.kubernetes.io/name: kvhttp }
  ports:
    - { name: https, port: 8500 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvhttp
spec:
  maxUnavailable: 1
  selector:
    matchLabels: { app.kubernetes.io/name: kvhttp }
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: kvhttp
spec:
  replicas: 2
  selector:
    matchLabels: { app.kubernetes.io/name: kvhttp }
  template:
    metadata:
      labels: { app.kubernetes.io/name: kvhttp }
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
            matchLabels: { app.kubernetes.io/name: kvhttp }
      containers:
        - name: kvhttp
          image: kvtwist:0.12.0 # as you have pushed it
          command: [twistd, --nodaemon, kvhttp]
          env:
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: DOMAIN, value: "kvtwist.$(NAMESPACE).svc" }
            - { name: KVHTTP_ADDR, value: "0.0.0.0:8500" } # for IPv6 pods: [::], here and in the next line
            - { name: KVHTTP_HTTP, value: "0.0.0.0:8101" }
            - name: KVHTTP_PEERS
              value: kvtwist-0.$(DOMAIN):8001,kvtwist-1.$(DOMAIN):8001,kvtwist-2.$(DOMAIN):8001
            - { name: KVHTTP_CERT, value: /etc/kvhttp/kvhttp.pem }
            - { name: KVHTTP_TLS_CERT, value: /etc/kvhttp/kvhttp-tls.pem }
            - { name: KVHTTP_TOKEN_FILE, value: /etc/kvhttp/kvhttp.secret }
            - { name: KVHTTP_LOG, value: json }
          ports:
            - { name: https, containerPort: 8500 }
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
            - { name: secrets, mountPath: /etc/kvhttp, readOnly: true }
      volumes:
        - name: secrets
          secret: { secretName: kvhttp, defaultMode: 0440 }
