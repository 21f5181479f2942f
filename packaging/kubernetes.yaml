# A cluster of three nodes in the namespace `ringkeep`.
#
# Requirements:
# - the image that packaging/Dockerfile builds;
# - a secret `ringkeep-tls` with `tls.crt`, `tls.key` and `ca.crt`, for example from cert-manager. The certificate needs the name
#   member.ringkeep.
#
# Clients connect to ringkeep://ringkeep-0.ringkeep:7400,ringkeep-1.ringkeep:7400.
#
# To remove nodes:
# 1. Lower `members` in the ConfigMap below, and wait a minute until the pods see the new value.
# 2. Lower `replicas`. Each removed pod hands over its data before it stops. Pods that are only restarted skip this.
#
# To add nodes, raise `members` and `replicas`. If you have removed nodes before, first delete their volume claims, such as
# `kubectl delete pvc data-ringkeep-3`: a removed node can join again only with an empty disk.
apiVersion: v1
kind: ConfigMap
metadata:
  name: ringkeep
  namespace: ringkeep
data:
  members: "3"
---
apiVersion: v1
kind: Service
metadata:
  name: ringkeep
  namespace: ringkeep
spec:
  clusterIP: None
  # Pods must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    app: ringkeep
  ports:
    - name: ringkeep
      port: 7400
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: ringkeep
  namespace: ringkeep
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app: ringkeep
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: ringkeep
  namespace: ringkeep
spec:
  serviceName: ringkeep
  replicas: 3
  # The first three pods create the cluster together, so they must start at the same time.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app: ringkeep
  template:
    metadata:
      labels:
        app: ringkeep
    spec:
      # Time for a removed pod to hand over its data.
      terminationGracePeriodSeconds: 3600
      securityContext:
        runAsNonRoot: true
        runAsUser: 7400
        fsGroup: 7400
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app: ringkeep
      containers:
        - name: ringkeep
          image: ringkeep:0.1.0
          env:
            - name: POD
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: RINGKEEP_LISTEN
              value: "0.0.0.0:7400"
            - name: RINGKEEP_ADVERTISE
              value: "$(POD).ringkeep:7400"
            # Nodes of a cluster with another name are refused. Choose a name of its own for each cluster.
            - name: RINGKEEP_CLUSTER_NAME
              value: ringkeep
            # The same list for all pods. The listed ones create the cluster; others use the list to join it.
            - name: RINGKEEP_SEEDS
              value: "ringkeep-0.ringkeep:7400,ringkeep-1.ringkeep:7400,ringkeep-2.ringkeep:7400"
            - name: RINGKEEP_TLS_CERT
              value: /tls/tls.crt
            - name: RINGKEEP_TLS_KEY
              value: /tls/tls.key
            - name: RINGKEEP_TLS_CA
              value: /tls/ca.crt
            # To keep the data if the volumes are lost, add an archive (docs/guides/archive.md):
            # - name: RINGKEEP_ARCHIVE
            #   value: s3://your-bucket/ringkeep
            # - name: RINGKEEP_ARCHIVE_SECRET
            #   valueFrom:
            #     secretKeyRef:
            #       name: ringkeep-archive
            #       key: secret
            # Used by `ringkeep status` and other commands in the pod.
            - name: RINGKEEP_CONNECT
              value: "ringkeep://$(RINGKEEP_ADVERTISE)?tls.cert=/tls/tls.crt&tls.key=/tls/tls.key&tls.ca=/tls/ca.crt"
          ports:
            - name: ringkeep
              containerPort: 7400
          # A rolling update and the disruption budget stop the next pod only when this says that they may. Clients
          # are not affected, because the service also lists pods that are not ready.
          readinessProbe:
            exec:
              command: [ringkeep, wait, --timeout, 2s]
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 1
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -ec
                  - |
                    if [ "${POD##*-}" -lt "$(cat /etc/ringkeep/members)" ]; then exit 0; fi
                    id=$(ringkeep status | awk -v me="$RINGKEEP_ADVERTISE" '$4 == me { print $2 }')
                    ringkeep cluster leave "$id"
          resources:
            requests:
              cpu: 500m
              memory: 512Mi
            limits:
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: tls
              mountPath: /tls
              readOnly: true
            - name: ringkeep
              mountPath: /etc/ringkeep
              readOnly: true
      volumes:
        - name: tls
          secret:
            secretName: ringkeep-tls
        - name: ringkeep
          configMap:
            name: ringkeep
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
