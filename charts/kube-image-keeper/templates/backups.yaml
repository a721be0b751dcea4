{{- /*
Saves what the cache nodes have recorded to a volume. The second CronJob never runs on a schedule: it is the template for a job that
restores the newest backup.
*/}}
{{- $backup := include "kuik.backup" . | fromJson }}
{{- if $backup.schedule }}
{{- $name := printf "%s-backup" (include "kuik.fullname" .) }}
{{- $labels := include "kuik.labels" (dict "root" . "component" "backup") }}
{{- $save := include "kuik.backupPod" (dict "root" . "args" (list "backup" "--to=/backups" (printf "--keep=%d" (int $backup.keep)))) }}
{{- $restore := include "kuik.backupPod" (dict "root" . "args" (list "restore" "--from=/backups")) }}
{{- if not $backup.existingClaim }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
  annotations:
    # An uninstall keeps the backups.
    helm.sh/resource-policy: keep
spec:
  accessModes: [ReadWriteOnce]
  {{- with $backup.storageClass }}
  storageClassName: {{ ternary "" . (eq . "-") | quote }}
  {{- end }}
  resources:
    requests:
      storage: {{ $backup.size }}
{{- end }}
{{- /*
Many StorageClasses provide the volume only when a pod uses it, and `helm --wait` waits for that. So the first backup runs immediately.
Jobs cannot be changed, so the name depends on the content.
*/}}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ $save | sha256sum | trunc 8 }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  {{- /* While an upgrade from an earlier release is under way, no cache node may be able to send its state. */}}
  backoffLimit: 8
  activeDeadlineSeconds: 3600
  template:
    {{- $save | nindent 4 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
spec:
  schedule: {{ $backup.schedule | quote }}
  suspend: false
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 3600
  successfulJobsHistoryLimit: 1
  failedJobsHistoryLimit: 1
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3600
      template:
        {{- $save | nindent 8 }}
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: {{ $name }}-restore
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
  annotations:
    # Argo CD would report the application as suspended.
    argocd.argoproj.io/ignore-healthcheck: "true"
spec:
  schedule: {{ $backup.schedule | quote }}
  suspend: true
  jobTemplate:
    spec:
      backoffLimit: 0
      activeDeadlineSeconds: 3600
      template:
        {{- $restore | nindent 8 }}
{{- end }}
