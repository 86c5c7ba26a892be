{{- include "orbweb.init" . }}
{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .fullname }}
  labels:
    {{- mergeOverwrite (include "orbweb.labels" . | fromYaml) (.Values.serviceMonitor.labels | default dict) | toYaml | nindent 4 }}
spec:
  # The alerts ask for the job `orbweb`.
  jobLabel: orbweb/job
  # The nodes' own service, because it has those that aren't ready, too.
  selector:
    matchLabels:
      {{- include "orbweb.selector" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: {{ include "orbweb.inside" . }}
      path: /metrics
{{- end }}
