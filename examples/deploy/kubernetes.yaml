# Three replicas of the example that share their data. docs/guides/deploying.md explains this file.
#
# Put your bucket into RINGKEEP_ARCHIVE below. Keep a copy of the secret: it encrypts the archive.
#
#     ringkeep secret | kubectl create secret generic app --from-file=ringkeep=/dev/stdin
#     kubectl apply --filename kubernetes.yaml
apiVersion: v1
kind: Service
metadata:
  name: app-peers
spec:
  # One name for the addresses of all pods, also of those that are starting or stopping.
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app: app
  ports:
    - name: ringkeep
      port: 7400
---
apiVersion: v1
kind: Service
metadata:
  name: app
spec:
  selector:
    app: app
  ports:
    - name: http
      port: 80
      targetPort: 8000
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: app
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: app
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: app
spec:
  replicas: 3
  # A release that crashes within this time replaces no good pod.
  minReadySeconds: 30
  # One pod at a time. The new one starts before an old one stops.
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app: app
  template:
    metadata:
      labels:
        app: app
    spec:
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        fsGroup: 7400
      # The loss of one machine must not take two replicas.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app: app
      containers:
        - name: app
          image: app:1
          env:
            - name: RINGKEEP_SEEDS
              value: app-peers:7400
            - name: RINGKEEP_SECRET
              valueFrom:
                secretKeyRef:
                  name: app
                  key: ringkeep
            - name: RINGKEEP_EPHEMERAL
              value: "true"
            # Outlives all pods. The credentials come from the service account, or from variables such as
            # AWS_ACCESS_KEY_ID. Each cluster needs its own prefix.
            - name: RINGKEEP_ARCHIVE
              value: s3://your-bucket/app
            # Outlasts the probe, minReadySeconds and the pause. An old pod then has no data to send.
            - name: RINGKEEP_PROBATION_MS
              value: "60000"
            - name: RINGKEEP_TIMEOUTS_CLOSE_MS
              value: "45000"
          # The application answers only once from_env has returned, so this holds the deployment back.
          readinessProbe:
            httpGet:
              path: /health
              port: 8000
            timeoutSeconds: 5
          # The pause lets the service stop sending requests.
          lifecycle:
            preStop:
              exec:
                command: [sleep, "5"]
          resources:
            requests:
              memory: 1Gi
            limits:
              memory: 1Gi
          volumeMounts:
            - name: data
              mountPath: /data
      # Outlives a restart of the container, but not the pod.
      volumes:
        - name: data
          emptyDir: {}
