# All that the README asks for: its variables, a headless service, and the application's own probe. Scenes add the archive.
apiVersion: v1
kind: Service
metadata: {name: app-peers}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: app}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: app}
spec:
  replicas: 3
  selector: {matchLabels: {app: app}}
  template:
    metadata: {labels: {app: app}}
    spec:
      containers:
        - name: app
          image: app:1
          env:
            - {name: RINGKEEP_SEEDS, value: "app-peers:7400"}
            - {name: RINGKEEP_SECRET, valueFrom: {secretKeyRef: {name: app, key: ringkeep}}}
            - {name: RINGKEEP_EPHEMERAL, value: "true"}
            - {name: RINGKEEP_ARCHIVE, value: none}
          readinessProbe: {httpGet: {path: /health, port: 8000}}
