# Needs the Secret kvtwist-nodes, with a file POD.pem for each pod. See docs/operations/kubernetes.md.
apiVersion: v1
kind: Service
metadata:
  name: kvtwist
spec:
  clusterIP: None
  # A node is ready only after it has found the others by these names.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: kvtwist
  ports:
    - { name: amp, port: 8001 }
    - { name: http, port: 8101 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kvtwist
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: kvtwist
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kvtwist
spec:
  serviceName: kvtwist
  replicas: 3
  # In order, the first pod would never become ready: it waits for the other initial members.
  podManagementPolicy: Parallel
  # A rolling update ignores the disruption budget, so it could stop one pod while another is down.
  updateStrategy:
    type: OnDelete
  selector:
    matchLabels:
      app.kubernetes.io/name: kvtwist
  template:
    metadata:
      labels:
        app.kubernetes.io/name: kvtwist
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      shareProcessNamespace: true # as PID 1, a node would ignore SIGTERM while it starts
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: kvtwist
      containers:
        - name: kvtwist
          image: kvtwist:0.12.0 # as you have pushed it; with `latest`, an eviction would upgrade a node
          # The data is in a subdirectory, because a node refuses a directory that all users can write, such as a volume
          # of k3s. A volume that has a node's data at its root keeps it there.
          command:
            - sh
            - -c
            - |
              [ -e "$KVNODE_DATA_DIR/lock" ] || [ -e "$KVNODE_DATA_DIR/CURRENT" ] || KVNODE_DATA_DIR="$KVNODE_DATA_DIR/data"
              exec twistd --nodaemon kvnode "$@"
            - kvnode
          env:
            - name: POD
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: NAMESPACE
              valueFrom: { fieldRef: { fieldPath: metadata.namespace } }
            - { name: DOMAIN, value: "kvtwist.$(NAMESPACE).svc" }
            - { name: KVNODE_ADDR, value: "0.0.0.0:8001" } # for IPv6 pods: [::], here and in the next line
            - { name: KVNODE_HTTP, value: "0.0.0.0:8101" }
            - { name: KVNODE_ADVERTISE, value: "$(POD).$(DOMAIN):8001" }
            - name: KVNODE_PEERS # stays as it is when you scale
              value: kvtwist-0.$(DOMAIN):8001,kvtwist-1.$(DOMAIN):8001,kvtwist-2.$(DOMAIN):8001
            # - { name: KVNODE_JOIN, value: "kvtwist-0.$(DOMAIN):8001" } # after the bootstrap
            - { name: KVNODE_BOOTSTRAP_WAIT, value: 1m } # longer than cluster DNS caches a name
            - { name: KVNODE_CERT, value: "/etc/kvtwist/$(POD).pem" }
            - { name: KVNODE_DATA_DIR, value: /var/lib/kvtwist }
            - { name: KVNODE_LOG, value: json }
          ports:
            - { name: amp, containerPort: 8001 }
            - { name: http, containerPort: 8101 }
          startupProbe:
            httpGet: { path: /health/live, port: http }
            periodSeconds: 2
            failureThreshold: 300
          livenessProbe:
            httpGet: { path: /health/live, port: http }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe: # the disruption budget counts a pod only once it has its data
            httpGet: { path: "/health/ready?caught-up", port: http }
            periodSeconds: 2
            timeoutSeconds: 2
          resources:
            requests: { cpu: "1", memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/kvtwist }
            - { name: certificates, mountPath: /etc/kvtwist, readOnly: true }
      volumes:
        - name: certificates
          secret:
            secretName: kvtwist-nodes
            defaultMode: 0440 # a node refuses a key that all users can read
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
