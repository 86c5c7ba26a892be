# For clients and your own services: one address for all nodes that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
spec:
  selector:
    {{- include "orbweb.selector" . | nindent 4 }}
  ports:
    - name: http
      port: 8000
    {{- if .Values.adminPort }}
    - name: admin
      port: {{ .Values.adminPort }}
    {{- end }}
    {{- range include "orbweb.ports" . | fromYamlArray }}
    - name: {{ .name }}
      port: {{ .port }}
    {{- end }}
---
# For the nodes: gives each pod a name of its own, such as orbweb-0.orbweb-peers.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
    app.kubernetes.io/component: peers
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
