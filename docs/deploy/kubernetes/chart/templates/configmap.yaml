{{- include "orbweb.init" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .fullname }}
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
data:
  orbweb.toml: |
    {{- .Values.config | trim | nindent 4 }}
