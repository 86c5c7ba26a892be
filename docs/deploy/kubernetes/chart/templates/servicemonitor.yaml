{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  # The alerts ask for the job `orbweb`.
  jobLabel: app.kubernetes.io/name
  # The nodes' own service, because it has those that aren't ready, too.
  selector:
    matchLabels:
      {{- include "orbweb.selector" . | nindent 6 }}
      app.kubernetes.io/component: peers
  endpoints:
    - port: {{ include "orbweb.inside" . }}
      path: /metrics
{{- end }}
