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

{{- /* The ports for application processes that are open, each with the variable that opens it. */}}
{{- define "orbweb.ports" -}}
{{- with .Values.ports }}
{{- if .redis }}
- { name: redis, port: {{ .redis }}, variable: ORBWEB_REDIS_LISTEN }
{{- end }}
{{- if .channel }}
- { name: channel, port: {{ .channel }}, variable: ORBWEB_WORKERMAN_CHANNEL_LISTEN }
{{- end }}
{{- if .globalData }}
- { name: global-data, port: {{ .globalData }}, variable: ORBWEB_WORKERMAN_GLOBAL_DATA_LISTEN }
{{- end }}
{{- if .gatewayWorker }}
- { name: gatewayworker, port: {{ .gatewayWorker }}, variable: ORBWEB_GATEWAYWORKER_LISTEN }
- { name: register, port: {{ .register }}, variable: ORBWEB_GATEWAYWORKER_WORKERS_LISTEN }
{{- end }}
{{- end }}
{{- range .Values.extraPorts }}
- { name: {{ .name }}, port: {{ .port }} }
{{- end }}
{{- end }}

{{- /* It doesn't follow `replicas`, because scaling would then restart all pods. */}}
{{- define "orbweb.bootstrapExpect" -}}
{{- $isMajority := regexMatch "(?m)^\\s*partition\\s*=\\s*[\"']majority" .Values.config }}
{{- if and $isMajority (gt (int .Values.replicas) 0) (lt (int .Values.replicas) (int .Values.bootstrapExpect)) }}
{{- fail (printf "with partition = \"majority\", bootstrapExpect (%d) must not exceed replicas (%d)" (int .Values.bootstrapExpect) (int .Values.replicas)) }}
{{- end }}
{{- int .Values.bootstrapExpect }}
{{- end }}

{{- define "orbweb.serviceAccount" -}}
{{- if .Values.serviceAccount.name }}{{ .Values.serviceAccount.name }}
{{- else if .Values.serviceAccount.create }}{{ .Release.Name }}
{{- else }}default{{ end }}
{{- end }}

{{- /* Changes with all values on which pods depend. */}}
{{- define "orbweb.checksum" -}}
{{- omit .Values "replicas" "ingress" "serviceMonitor" "backup" | toJson | sha256sum }}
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
