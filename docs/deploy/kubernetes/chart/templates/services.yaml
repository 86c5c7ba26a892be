{{- include "orbweb.init" . }}
{{- $service := .Values.service }}
{{- $isExternal := ne $service.type "ClusterIP" }}
{{- $ports := dict "http" (dict "name" "http" "port" $service.port "targetPort" 8000) }}
{{- range include "orbweb.ports" . | fromYamlArray }}
{{- $_ := set $ports .name (pick . "name" "port") }}
{{- end }}
# For clients and your own services: one address for all nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .fullname }}
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
  {{- if and $service.annotations (not $isExternal) }}
  annotations:
    {{- toYaml $service.annotations | nindent 4 }}
  {{- end }}
spec:
  selector:
    {{- include "orbweb.selector" . | nindent 4 }}
  ports:
    - name: http
      port: {{ $service.port }}
      targetPort: 8000
    {{- if .Values.adminPort }}
    - name: admin
      port: {{ .Values.adminPort }}
    {{- end }}
    {{- range include "orbweb.ports" . | fromYamlArray }}
    - name: {{ .name }}
      port: {{ .port }}
    {{- end }}
{{- if $isExternal }}
---
# For clients outside the cluster. It is a Service of its own, because some ports for application processes have no password.
apiVersion: v1
kind: Service
metadata:
  name: {{ .fullname }}-external
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
  {{- with $service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type }}
  {{- range $key, $value := pick $service "externalTrafficPolicy" "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- with $value }}
  {{ $key }}: {{ toJson . }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "orbweb.selector" . | nindent 4 }}
  ports:
    {{- range $service.expose }}
    {{- if hasKey $ports . }}
    - {{ get $ports . | toJson }}
    {{- else if ne . "gatewayworker" }}
    {{- fail (printf "service.expose has %s, but the open ports are: %s" . (keys $ports | sortAlpha | join ", ")) }}
    {{- end }}
    {{- end }}
{{- end }}
---
# For the nodes: gives each pod a name of its own, such as orbweb-0.orbweb-peers.
apiVersion: v1
kind: Service
metadata:
  name: {{ .fullname }}-peers
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
    orbweb/job: orbweb
spec:
  clusterIP: None
  # A node that isn't ready has a name, too: so nodes that start at the same time find each other.
  publishNotReadyAddresses: true
  selector:
    {{- include "orbweb.selector" . | nindent 4 }}
  ports:
    - name: http
      port: 8000
    {{- if .Values.adminPort }}
    - name: admin
      port: {{ .Values.adminPort }}
    {{- end }}
