{{- include "orbweb.init" . }}
{{- if .Values.backup.enabled }}
{{- if not .Values.backup.claimName }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .fullname }}-backups
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with .Values.backup.className }}
  storageClassName: {{ . }}
  {{- end }}
  resources:
    requests: { storage: {{ .Values.backup.size }} }
---
# Most storage classes bind a claim only when a pod uses it. Without this Job, `helm --wait` would wait for the first backup.
apiVersion: batch/v1
kind: Job
metadata:
  # The pod of a Job can't be changed, so another pod needs another name.
  name: {{ .fullname }}-bind-{{ include "orbweb.backupPod" . | sha256sum | trunc 8 }}
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
spec:
  backoffLimit: 2
  template:
    {{- include "orbweb.backupPod" . | nindent 4 }}
          command: [test, -w, /backups]
---
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .fullname }}-backup
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        {{- include "orbweb.backupPod" . | nindent 8 }}
              # A backup that may lack data exits with 3. The job then fails, and deletes no older one.
              command:
                - sh
                - -euc
                - |
                  cd /backups
                  rm -f {{ .fullname }}-????????T??????Z.orbweb.partial
                  orbweb backup "{{ .fullname }}-`date -u +%Y%m%dT%H%M%SZ`.orbweb"
                  ls -r {{ .fullname }}-????????T??????Z.orbweb | tail -n +{{ add1 .Values.backup.keep }} | xargs -r rm
              env:
                - name: ORBWEB_BACKUP_REPORT
                  value: "true"
                {{- $schedule := .Values.backup.schedule }}
                {{- if not (regexMatch `( +[*?]){3} *$|^@(hourly|daily|midnight)` $schedule) }}
                # The longest interval of such a schedule. After it, a backup is overdue.
                - name: ORBWEB_BACKUP_EVERY
                  value: {{ if regexMatch `( +[*?]){2} +\S+ *$|^@weekly` $schedule }}7d{{ else if regexMatch ` \* +\S+ *$|^@monthly` $schedule }}31d{{ else }}366d{{ end }}
                {{- end }}
                - name: ORBWEB_NODE
                  value: http://{{ .fullname }}:{{ .Values.adminPort | default .Values.service.port }}
                # The command uses ORBWEB_API_KEY, or else the first of ORBWEB_API_KEYS.
                - name: ORBWEB_API_KEYS
                  valueFrom: { secretKeyRef: { name: {{ .Values.secret }}, key: ORBWEB_API_KEYS, optional: true } }
                - name: ORBWEB_API_KEY
                  valueFrom: { secretKeyRef: { name: {{ .Values.secret }}, key: ORBWEB_API_KEY, optional: true } }
{{- end }}
