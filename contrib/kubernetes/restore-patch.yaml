# For `kubectl patch`: the three initial pods mount their volumes, but run no node. See docs/operations/kubernetes.md.
spec:
  replicas: 3
  template:
    spec:
      containers:
        - name: kvtwist
          command: [sleep, infinity]
          startupProbe: null
          livenessProbe: null
          readinessProbe: null
