{{- /* Each template calls this first. It completes `.Values`, and sets `.name`, `.fullname`, `.hasClaims`, and
`.installed`, the StatefulSet that is upgraded. */}}
{{- define "orbweb.init" }}
{{- if not (hasKey . "fullname") }}
{{- include "orbweb.completeValues" . }}
{{- include "orbweb.chooseNames" . }}
{{- include "orbweb.keepInstalledNames" . }}
{{- $_ := set . "installed" (lookup "apps/v1" "StatefulSet" .Release.Namespace .fullname) }}
{{- include "orbweb.chooseStorage" . }}
{{- include "orbweb.chooseAdminPort" . }}
{{- end }}
{{- end }}

{{- /* `helm upgrade --reuse-values` replaces values.yaml with that of the installed chart. So each value that an earlier
chart lacks has its default here, too. */}}
{{- define "orbweb.addedValues" }}
nameOverride: ""
fullnameOverride: ""
service: { type: ClusterIP, port: 8000, expose: [http, gatewayworker] }
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
startupProbe: { periodSeconds: 2, failureThreshold: 900 }
readinessProbe: { periodSeconds: 2, failureThreshold: 2 }
livenessProbe: { periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6 }
ports: { register: 1236 }
bootstrapExpect: 3
ingress: { paths: [/connection/, /emulation, /app/, /apps/] }
backup:
  schedule: "17 3 * * *"
  keep: 7
  size: 10Gi
  resources: { requests: { cpu: 100m, memory: 128Mi }, limits: { memory: 512Mi } }
{{- end }}

{{- /* Only the values of an earlier chart are completed: in current ones, a key is missing because `null` has removed it.
They are recognised by keys that nobody has a reason to remove. */}}
{{- define "orbweb.completeValues" }}
{{- if not (and (hasKey .Values "nameOverride") (hasKey .Values "fullnameOverride") (hasKey (.Values.service | default dict) "expose")) }}
{{- $_ := set . "Values" (mergeOverwrite (include "orbweb.addedValues" . | fromYaml) (toYaml .Values | fromYaml)) }}
{{- end }}
{{- end }}

{{- /* In a dependency, the name of the release belongs to the parent's objects. */}}
{{- define "orbweb.chooseNames" }}
{{- $name := .Values.nameOverride | default .Chart.Name | lower | replace "_" "-" }}
{{- $fullname := .Release.Name }}
{{- if and (or .Values.nameOverride (contains "/charts/" .Template.BasePath)) (not (contains $name .Release.Name)) }}
{{- $fullname = printf "%s-%s" .Release.Name $name }}
{{- /* The name of a CronJob has at most 52 characters, with its suffix. */}}
{{- if gt (len $fullname) 45 }}
{{- $fullname = printf "%s-%s" (trunc 36 $fullname) (sha256sum $fullname | trunc 8) }}
{{- end }}
{{- end }}
{{- $_ := set . "name" $name }}
{{- $_ := set . "fullname" (.Values.fullnameOverride | default $fullname) }}
{{- end }}

{{- /* A StatefulSet with another name would start with empty volumes, and Helm would delete the old one. */}}
{{- define "orbweb.keepInstalledNames" }}
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $name := dig "spec" "selector" "matchLabels" "app.kubernetes.io/name" "" . }}
{{- $release := dig "metadata" "annotations" "meta.helm.sh/release-name" "" . }}
{{- $chart := dig "metadata" "annotations" "orbweb/chart" "" . }}
{{- /* Charts up to 0.5 wrote no annotation. */}}
{{- $isEarlier := and (not $chart) (eq $name "orbweb") (eq .metadata.name $release) }}
{{- if and (eq $release $.Release.Name) (or $isEarlier (eq $chart $.Chart.Name)) }}
{{- if or (and $.Values.fullnameOverride (ne $.fullname .metadata.name)) (and $.Values.nameOverride (ne $.name $name)) }}
{{- fail (printf "the StatefulSet %s would lose its data under another name: undo the change of nameOverride or fullnameOverride, or restore a backup into a new release" .metadata.name) }}
{{- end }}
{{- $_ := set $ "name" $name }}
{{- $_ := set $ "fullname" .metadata.name }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Kubernetes can't add volume claims to a StatefulSet, or remove them. */}}
{{- define "orbweb.chooseStorage" }}
{{- $_ := set . "keepsNothing" (regexMatch "(?m)^\\s*data_dir\\s*=\\s*[\"']none[\"']" .Values.config) }}
{{- $_ := set . "hasClaims" (and .Values.storage.enabled (not .keepsNothing) (not (include "orbweb.hasOwnVolume" .))) }}
{{- with .installed }}
{{- $_ := set $ "hasClaims" (not (empty .spec.volumeClaimTemplates)) }}
{{- end }}
{{- end }}

{{- /* A load balancer hides the addresses of its clients, so the nodes couldn't keep the metrics and the admin page from
them. A running cluster doesn't get the port unasked: its backends would lose the server API. */}}
{{- define "orbweb.chooseAdminPort" }}
{{- if and (not .Values.adminPort) (ne .Values.service.type "ClusterIP") (has "http" .Values.service.expose) }}
{{- if and .installed (not (contains "ORBWEB_ADMIN_LISTEN" (toJson .installed.spec.template))) }}
{{- fail (printf "the Service %s-external would expose the metrics and the admin page: set adminPort=9000, and send your backends to http://%s:9000/api" .fullname .fullname) }}
{{- end }}
{{- $_ := set . "Values" (set (deepCopy .Values) "adminPort" 9000) }}
{{- end }}
{{- end }}
