{{- include "orbweb.init" . }}
# When machines are emptied, one node after the other moves. By default a publication has two copies, so no
# more than one node may be away.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .fullname }}
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "orbweb.selector" . | nindent 6 }}
