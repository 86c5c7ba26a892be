{{- if .Values.backup.enabled }}
{{- if not .Values.backup.claimName }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ .Release.Name }}-backups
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
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ .Release.Name }}-backup
  labels:
    {{- include "orbweb.labels" . | nindent 4 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      template:
        metadata:
          # Other labels than those of the nodes, so that no Service sends clients here.
          labels:
            app.kubernetes.io/name: orbweb-backup
            app.kubernetes.io/instance: {{ .Release.Name }}
            {{- with .Values.labels }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        spec:
          restartPolicy: Never
          automountServiceAccountToken: false
          {{- with .Values.imagePullSecrets }}
          imagePullSecrets:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.nodeSelector }}
          nodeSelector:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          {{- with .Values.tolerations }}
          tolerations:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          securityContext:
            runAsNonRoot: true
            runAsUser: 10001
            runAsGroup: 10001
            fsGroup: 10001
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: backup
              image: {{ .Values.image }}
              {{- with .Values.imagePullPolicy }}
              imagePullPolicy: {{ . }}
              {{- end }}
              # A backup that may lack data exits with 3. The job then fails, and deletes no older one.
              command:
                - sh
                - -euc
                - |
                  cd /backups
                  rm -f {{ .Release.Name }}-????????T??????Z.orbweb.partial
                  orbweb backup "{{ .Release.Name }}-`date -u +%Y%m%dT%H%M%SZ`.orbweb"
                  ls -r {{ .Release.Name }}-????????T??????Z.orbweb | tail -n +{{ add1 .Values.backup.keep }} | xargs -r rm
              env:
                - name: ORBWEB_NODE
                  value: http://{{ .Release.Name }}:{{ .Values.adminPort | default 8000 }}
                # The command uses ORBWEB_API_KEY, or else the first of ORBWEB_API_KEYS.
                - name: ORBWEB_API_KEYS
                  valueFrom: { secretKeyRef: { name: {{ .Values.secret }}, key: ORBWEB_API_KEYS, optional: true } }
                - name: ORBWEB_API_KEY
                  valueFrom: { secretKeyRef: { name: {{ .Values.secret }}, key: ORBWEB_API_KEY, optional: true } }
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              resources:
                {{- toYaml .Values.backup.resources | nindent 16 }}
              volumeMounts:
                - { name: backups, mountPath: /backups }
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: {{ .Values.backup.claimName | default (printf "%s-backups" .Release.Name) }}
{{- end }}
