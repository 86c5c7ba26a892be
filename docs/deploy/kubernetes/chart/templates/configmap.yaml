apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
data:
  orbweb.toml: |
    {{- .Values.config | trim | nindent 4 }}
