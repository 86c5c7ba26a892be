{{- /* By these labels, Services and the others find the pods. They can't change while a release lives. */}}
{{- define "orbweb.selector" -}}
app.kubernetes.io/name: {{ .name }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "orbweb.labels" -}}
{{- $chart := printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-._" }}
{{- $standard := dict "helm.sh/chart" $chart "app.kubernetes.io/version" .Chart.AppVersion "app.kubernetes.io/managed-by" .Release.Service }}
{{- merge (include "orbweb.selector" . | fromYaml) (.Values.labels | default dict) $standard | toYaml }}
{{- end }}

{{- define "orbweb.image" -}}
{{- with .Values.image }}
{{- if kindIs "string" . }}{{ . }}
{{- else }}{{ required "set image.repository, too" .repository }}:{{ .tag | default $.Chart.AppVersion }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Helm leaves a `null` in the values if it finds no default to remove, as with `--reuse-values`. And it
ignores one in the values.yaml of a parent chart, so "" removes an entry, too. */}}
{{- define "orbweb.withoutNulls" -}}
{{- $kept := dict }}
{{- range $key, $value := . }}
{{- if not (has (toJson $value) (list "null" `""`)) }}{{ $_ := set $kept $key $value }}{{ end }}
{{- end }}
{{- toYaml $kept }}
{{- end }}

{{- /* The fields that all containers share. */}}
{{- define "orbweb.container" -}}
image: {{ include "orbweb.image" . }}
{{- $policy := .Values.imagePullPolicy }}
{{- if kindIs "map" .Values.image }}{{ $policy = .Values.image.pullPolicy | default $policy }}{{ end }}
{{- with $policy }}
imagePullPolicy: {{ . }}
{{- end }}
securityContext:
  {{- include "orbweb.withoutNulls" .Values.securityContext | nindent 2 }}
{{- end }}

{{- /* A pod with the volume for backups. It ends inside its container, so that the caller can add the command. */}}
{{- define "orbweb.backupPod" -}}
metadata:
  # Other labels than those of the nodes, so that no Service sends clients here.
  labels:
    {{- set (include "orbweb.labels" . | fromYaml) "app.kubernetes.io/name" (printf "%s-backup" .name) | toYaml | nindent 4 }}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  {{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
  {{- with $value }}
  {{ $key }}:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  securityContext:
    {{- include "orbweb.withoutNulls" .Values.podSecurityContext | nindent 4 }}
  volumes:
    - name: backups
      persistentVolumeClaim:
        claimName: {{ .Values.backup.claimName | default (printf "%s-backups" .fullname) }}
  containers:
    - name: backup
      {{- include "orbweb.container" . | nindent 6 }}
      resources:
        {{- toYaml .Values.backup.resources | nindent 8 }}
      volumeMounts:
        - { name: backups, mountPath: /backups }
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

{{- /* Not empty if the values mount a volume of their own as the data directory. */}}
{{- define "orbweb.hasOwnVolume" -}}
{{- range .Values.volumeMounts }}{{ if eq (clean .mountPath) "/var/lib/orbweb" }}true{{ end }}{{ end }}
{{- end }}

{{- define "orbweb.serviceAccount" -}}
{{- if .Values.serviceAccount.name }}{{ .Values.serviceAccount.name }}
{{- else if .Values.serviceAccount.create }}{{ .fullname }}
{{- else }}default{{ end }}
{{- end }}

{{- /* Changes with all values on which pods depend. */}}
{{- define "orbweb.checksum" -}}
{{- omit .Values "replicas" "bootstrapExpect" "service" "ingress" "serviceMonitor" "backup" "global" | list .Chart.Version | toJson | sha256sum }}
{{- end }}

{{- /* Kubernetes stops surplus pods and one that is to change at the same moment. If only one is to stay, these are
all. */}}
{{- define "orbweb.leavesOne" -}}
{{- $old := .installed }}
{{- if and $old (eq (int .Values.replicas) 1) }}
{{- $sum := dig "spec" "template" "metadata" "annotations" "checksum/values" "" $old }}
{{- if and (gt (int $old.spec.replicas) 1) (ne $sum (include "orbweb.checksum" .)) }}
{{- fail (printf "this changes the pods, and leaves one of %d: Kubernetes would stop all of them at once, and lose what is in their memory. First do it with replicas=%d, then with replicas=1" (int $old.spec.replicas) (int $old.spec.replicas)) }}
{{- end }}
{{- $hasDirectory := regexMatch "ORBWEB_DATA_DIR|STATE_DIRECTORY" (toJson $old.spec.template) }}
{{- $isConfigured := regexMatch "(?m)^\\s*data_dir\\s*=" .Values.config }}
{{- if and (eq (int $old.spec.replicas) 1) (not $hasDirectory) (not $isConfigured) }}
{{- fail "the only pod has its data in memory, and this would replace it. Upgrade with replicas=2, so that another pod holds the data meanwhile" }}
{{- end }}
{{- end }}
{{- end }}
