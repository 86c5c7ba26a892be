{{- /* By these labels, Services and the others find the pods. They can't change while a release lives. */}}
{{- define "orbweb.selector" -}}
app.kubernetes.io/name: orbweb
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "orbweb.labels" -}}
{{- include "orbweb.selector" . }}
{{- with .Values.labels }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{- /* The name of the port that health checks and monitoring ask. */}}
{{- define "orbweb.inside" -}}
{{- if regexMatch "(?m)^\\s*admin_listen" .Values.config }}
{{- fail "set adminPort instead of admin_listen in config: the health checks must know the port" }}
{{- end }}
{{- if .Values.adminPort }}admin{{ else }}http{{ end }}
{{- end }}

{{- define "orbweb.serviceAccount" -}}
{{- if .Values.serviceAccount.name }}{{ .Values.serviceAccount.name }}
{{- else if .Values.serviceAccount.create }}{{ .Release.Name }}
{{- else }}default{{ end }}
{{- end }}

{{- /* Changes with all values on which pods depend. */}}
{{- define "orbweb.checksum" -}}
{{- omit .Values "replicas" "ingress" "serviceMonitor" | toJson | sha256sum }}
{{- end }}

{{- /* Kubernetes stops surplus pods and one that is to change at the same moment. If only one is to stay, these are
all. */}}
{{- define "orbweb.leavesOne" -}}
{{- $old := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name }}
{{- if and $old (eq (int .Values.replicas) 1) }}
{{- $sum := dig "spec" "template" "metadata" "annotations" "checksum/values" "" $old }}
{{- if and (gt (int $old.spec.replicas) 1) (ne $sum (include "orbweb.checksum" .)) }}
{{- fail (printf "this changes the pods, and leaves one of %d: Kubernetes would stop all of them at once, and lose what is in their memory. First do it with replicas=%d, then with replicas=1" (int $old.spec.replicas) (int $old.spec.replicas)) }}
{{- end }}
{{- end }}
{{- end }}
