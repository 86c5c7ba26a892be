{{- include "orbweb.init" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .fullname }}
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
data:
  # A new cluster waits for this many pods. It isn't in their template, because scaling would then restart all of them.
  bootstrap-expect: "{{ max 1 (min .Values.replicas (.Values.bootstrapExpect | default .Values.replicas)) }}"
  orbweb.toml: |
    {{- .Values.config | trim | nindent 4 }}
