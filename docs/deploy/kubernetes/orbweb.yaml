# Three nodes on Kubernetes, made from the chart beside this file; ../../recipes/kubernetes.md says how to use it.
# Written by: ORBWEB_WRITE_MANUAL=1 .ci/test sdk tests/e2e/test_kubernetes.py
---
# When machines are emptied, one node after the other moves. By default a publication has two copies, so no
# more than one node may be away.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: orbweb
  labels:
    app.kubernetes.io/instance: orbweb
    app.kubernetes.io/name: orbweb
    app.kubernetes.io/version: 0.8.0
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: orbweb
      app.kubernetes.io/instance: orbweb
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: orbweb
  labels:
    app.kubernetes.io/instance: orbweb
    app.kubernetes.io/name: orbweb
    app.kubernetes.io/version: 0.8.0
data:
  # A new cluster waits for this many pods. It isn't in their template, because scaling would then restart all of them.
  bootstrap-expect: "3"
  orbweb.toml: |
    [token]
    private_prefix = "$"       # clients need a subscription token for channels such as $orders
    [namespaces.chat]          # for channels such as chat:lobby
    history_size = 100
    history_ttl = "5m"
    recovery = true
    presence = true
---
# For clients and your own services: one address for all nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: orbweb
  labels:
    app.kubernetes.io/instance: orbweb
    app.kubernetes.io/name: orbweb
    app.kubernetes.io/version: 0.8.0
spec:
  selector:
    app.kubernetes.io/name: orbweb
    app.kubernetes.io/instance: orbweb
  ports:
    - name: http
      port: 8000
      targetPort: 8000
---
# For the nodes: gives each pod a name of its own, such as orbweb-0.orbweb-peers.
apiVersion: v1
kind: Service
metadata:
  name: orbweb-peers
  labels:
    app.kubernetes.io/instance: orbweb
    app.kubernetes.io/name: orbweb
    app.kubernetes.io/version: 0.8.0
    app.kubernetes.io/component: peers
    orbweb/job: orbweb
spec:
  clusterIP: None
  # A node that isn't ready has a name, too: so nodes that start at the same time find each other.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: orbweb
    app.kubernetes.io/instance: orbweb
  ports:
    - name: http
      port: 8000
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: orbweb
  labels:
    app.kubernetes.io/instance: orbweb
    app.kubernetes.io/name: orbweb
    app.kubernetes.io/version: 0.8.0
  annotations:
    # Distinguishes the clusters of one release, if it has this chart under several aliases.
    orbweb/chart: orbweb
spec:
  serviceName: orbweb-peers
  replicas: 3
  # All nodes start at once, so that they begin the cluster together. Updates still restart one node after the
  # other, and wait until it is ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: orbweb
      app.kubernetes.io/instance: orbweb
  # Nothing in here may depend on `replicas`. Otherwise Kubernetes would stop pods that stay, too, and at the same
  # moment as those that go.
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: orbweb
        app.kubernetes.io/name: orbweb
        app.kubernetes.io/version: 0.8.0
      annotations:
        # The chart makes another text of other values, so that a change of the configuration restarts the nodes.
        checksum/values: 7957c69170bccac6731ffe88d54c1d3260a201bfc12f6575caffc31a276744f9
    spec:
      # Longer than `drain_timeout` (30 s), in which a node hands over what it owns. No preStop hook is needed:
      # for `drain_notice` (3 s), a node that was told to stop goes on taking clients, until all know of it.
      terminationGracePeriodSeconds: 90
      topologySpreadConstraints:
        # Data is stored in two zones, so each zone should have about as many nodes.
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: orbweb
              app.kubernetes.io/instance: orbweb
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: orbweb
              app.kubernetes.io/instance: orbweb
      # Nodes don't talk to Kubernetes.
      automountServiceAccountToken: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: orbweb
          image: orbweb:0.8.0
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          args: [serve]
          env:
            # The same after a restart, so that the node gets its old places in the cluster.
            - name: ORBWEB_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ORBWEB_ZONE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            - name: ORBWEB_LISTEN
              value: "0.0.0.0:8000"
            - name: ORBWEB_MESH_LISTEN
              value: "0.0.0.0:7400"
            # The service's name stands for all pods that there are. So it doesn't say how many there will be.
            - name: ORBWEB_JOIN
              value: orbweb-peers
            - name: ORBWEB_BOOTSTRAP_EXPECT
              valueFrom: { configMapKeyRef: { name: orbweb, key: bootstrap-expect } }
            - name: ORBWEB_CONFIG
              value: /etc/orbweb/orbweb.toml
            - name: ORBWEB_DATA_DIR
              value: /var/lib/orbweb
          envFrom:
            - secretRef: { name: orbweb }
          ports:
            - { name: http, containerPort: 8000 }
            # Nodes reach each other at 7400, by UDP and TCP, and needn't list it. `kubectl apply` would drop one of
            # the two: it tells ports apart by their numbers alone.
          # A node that starts reads all data in its `data_dir` first. Until it answers, nobody asks whether it is alive.
          startupProbe:
            httpGet: { path: /healthz, port: http }
            failureThreshold: 900
            periodSeconds: 2
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            failureThreshold: 2
            periodSeconds: 2
          # Patient, because a node that restarts must read all its data again.
          livenessProbe:
            httpGet: { path: /healthz, port: http }
            failureThreshold: 6
            periodSeconds: 10
            timeoutSeconds: 5
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 500m
              memory: 1Gi
          volumeMounts:
            - { name: config, mountPath: /etc/orbweb, readOnly: true }
            - { name: data, mountPath: /var/lib/orbweb }
      volumes:
        - name: config
          configMap: { name: orbweb }
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
