{{- /*
Runs before an uninstall. It deletes the webhook first, so that no more pods are rewritten. Then it restores the original images
of pods that wait for an image. Not rendered without a live cluster: applied as plain YAML, the job would run immediately.
*/}}
{{- if include "kuik.ifClusterAnswers" (dict "root" . "value" .Values.cleanup.enabled) }}
{{- $it := dict "root" . "component" "controllers" }}
{{- /* Not just a truth test, for `helm upgrade --reuse-values`: the values of an earlier chart lack this key. */}}
{{- $warnsFirst := ne (toString .Values.cleanup.warnFirst) "false" }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "kuik.fullname" . }}-cleanup
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" (dict "root" . "component" "cleanup") | nindent 4 }}
  annotations:
    helm.sh/hook: pre-delete
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
spec:
  {{- /* A second run does not stop for pods, so only the user may start it. */}}
  backoffLimit: {{ ternary 0 3 $warnsFirst }}
  activeDeadlineSeconds: {{ .Values.cleanup.activeDeadlineSeconds }}
  ttlSecondsAfterFinished: 600
  template:
    metadata:
      labels:
        {{- include "kuik.selectorLabels" (dict "root" . "component" "cleanup") | nindent 8 }}
        kube-image-keeper.enix.io/image-caching-policy: ignore
    spec:
      restartPolicy: Never
      serviceAccountName: {{ include "kuik.serviceAccount" $it }}
      enableServiceLinks: false
      {{- with include "kuik.imagePullSecrets" $it }}{{ . | nindent 6 }}{{ end }}
      {{- include "kuik.podSecurityContext" $it | nindent 6 }}
      nodeSelector:
        kubernetes.io/os: linux
      {{- with include "kuik.tolerations" (dict "root" . "own" .Values.controllers.tolerations) }}{{ . | nindent 6 }}{{ end }}
      {{- with .Values.controllers.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      containers:
        - name: cleanup
          image: {{ include "kuik.image" $it }}
          imagePullPolicy: {{ include "kuik.pullPolicy" $it }}
          command: [/usr/bin/kuik-controller, cleanup]
          args:
            - --config
            - /etc/kuik/config/controller.toml
            {{- if $warnsFirst }}
            - --warn-first
            {{- end }}
            {{- with include "kuik.startupTaint" . | fromJson }}
            - --startup-taint={{ .key }}
            {{- end }}
          {{- include "kuik.env" $it | nindent 10 }}
          {{- include "kuik.securityContext" $it | nindent 10 }}
          resources:
            {{- toYaml .Values.cleanup.resources | nindent 12 }}
          volumeMounts:
            {{- include "kuik.volumeMounts" $it | nindent 12 }}
      volumes:
        {{- include "kuik.volumes" $it | nindent 8 }}
{{- end }}
