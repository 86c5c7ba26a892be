{{- include "orbweb.init" . }}
{{- include "orbweb.leavesOne" . }}
{{- $hasOwnVolume := include "orbweb.hasOwnVolume" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .fullname }}
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
  annotations:
    # Distinguishes the clusters of one release, if it has this chart under several aliases.
    orbweb/chart: {{ .Chart.Name }}
spec:
  serviceName: {{ .fullname }}-peers
  replicas: {{ .Values.replicas }}
  # All nodes start at once, so that they begin the cluster together. Updates still restart one node after the
  # other, and wait until it is ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "orbweb.selector" . | nindent 6 }}
  # Nothing in here may depend on `replicas`. Otherwise Kubernetes would stop pods that stay, too, and at the same
  # moment as those that go.
  template:
    metadata:
      labels:
        {{- mergeOverwrite (include "orbweb.labels" . | fromYaml) (.Values.podLabels | default dict) | toYaml | nindent 8 }}
      annotations:
        # The chart makes another text of other values, so that a change of the configuration restarts the nodes.
        checksum/values: {{ include "orbweb.checksum" . }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # Longer than `drain_timeout` (30 s), in which a node hands over what it owns. No preStop hook is needed:
      # for `drain_notice` (3 s), a node that was told to stop goes on taking clients, until all know of it.
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      topologySpreadConstraints:
        {{- with .Values.topologySpreadConstraints }}
        {{- toYaml . | nindent 8 }}
        {{- else }}
        # Data is stored in two zones, so each zone should have about as many nodes.
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "orbweb.selector" . | nindent 14 }}
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "orbweb.selector" . | nindent 14 }}
        {{- end }}
      {{- with .Values.affinity }}
      affinity:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if or .Values.serviceAccount.create .Values.serviceAccount.name }}
      serviceAccountName: {{ include "orbweb.serviceAccount" . }}
      {{- end }}
      # Nodes don't talk to Kubernetes.
      automountServiceAccountToken: false
      securityContext:
        {{- include "orbweb.withoutNulls" .Values.podSecurityContext | nindent 8 }}
      containers:
        - name: orbweb
          {{- include "orbweb.container" . | nindent 10 }}
          args: [serve]
          env:
            # The same after a restart, so that the node gets its old places in the cluster.
            - name: ORBWEB_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            {{- if eq .Values.zoneFrom "host" }}
            - name: ORBWEB_ZONE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            {{- else if eq .Values.zoneFrom "label" }}
            - name: ORBWEB_ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            {{- end }}
            - name: ORBWEB_LISTEN
              value: "{{ .Values.listenIp }}:8000"
            - name: ORBWEB_MESH_LISTEN
              value: "{{ .Values.listenIp }}:7400"
            # The service's name stands for all pods that there are. So it doesn't say how many there will be.
            - name: ORBWEB_JOIN
              value: {{ .fullname }}-peers
            - name: ORBWEB_BOOTSTRAP_EXPECT
              valueFrom: { configMapKeyRef: { name: {{ .fullname }}, key: bootstrap-expect } }
            - name: ORBWEB_CONFIG
              value: /etc/orbweb/orbweb.toml
            {{- if .Values.adminPort }}
            - name: ORBWEB_ADMIN_LISTEN
              value: "{{ .Values.listenIp }}:{{ .Values.adminPort }}"
            {{- end }}
            {{- /* STATE_DIRECTORY is only the default of `data_dir`, so it doesn't override `config`. */}}
            - name: {{ ternary "ORBWEB_DATA_DIR" "STATE_DIRECTORY" (and .hasClaims (not .keepsNothing)) }}
              value: /var/lib/orbweb
            {{- range include "orbweb.ports" . | fromYamlArray }}
            {{- if .variable }}
            - name: {{ .variable }}
              value: "{{ $.Values.listenIp }}:{{ .port }}"
            {{- end }}
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          envFrom:
            - secretRef: { name: {{ .Values.secret }} }
            {{- with .Values.extraEnvFrom }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          ports:
            - { name: http, containerPort: 8000 }
            {{- if .Values.adminPort }}
            - { name: admin, containerPort: {{ .Values.adminPort }} }
            {{- end }}
            {{- range include "orbweb.ports" . | fromYamlArray }}
            - { name: {{ .name }}, containerPort: {{ .port }} }
            {{- end }}
            # Nodes reach each other at 7400, by UDP and TCP, and needn't list it. `kubectl apply` would drop one of
            # the two: it tells ports apart by their numbers alone.
          # A node that starts reads all data in its `data_dir` first. Until it answers, nobody asks whether it is alive.
          startupProbe:
            httpGet: { path: /healthz, port: {{ include "orbweb.inside" . }} }
            {{- with .Values.startupProbe }}{{ toYaml . | nindent 12 }}{{ end }}
          readinessProbe:
            httpGet: { path: /readyz, port: {{ include "orbweb.inside" . }} }
            {{- with .Values.readinessProbe }}{{ toYaml . | nindent 12 }}{{ end }}
          # Patient, because a node that restarts must read all its data again.
          livenessProbe:
            httpGet: { path: /healthz, port: {{ include "orbweb.inside" . }} }
            {{- with .Values.livenessProbe }}{{ toYaml . | nindent 12 }}{{ end }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: config, mountPath: /etc/orbweb, readOnly: true }
            {{- if not $hasOwnVolume }}
            - { name: {{ ternary "data" "ephemeral-data" .hasClaims }}, mountPath: /var/lib/orbweb }
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: { name: {{ .fullname }} }
        {{- if not (or .hasClaims $hasOwnVolume) }}
        # It outlives a container that crashes, but not its pod.
        - name: ephemeral-data
          emptyDir: {}
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  {{- if .hasClaims }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests: { storage: {{ .Values.storage.size }} }
  {{- end }}
