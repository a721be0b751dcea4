{{/* The jobs that save and restore backups. */}}

{{/* Settings of the backups. The values of an earlier chart, which `--reuse-values` keeps, lack them. */}}
{{- define "kuik.backup" -}}
{{- $limits := dict "requests" (dict "cpu" "10m" "memory" "32Mi") "limits" (dict "memory" "128Mi") -}}
{{- $defaults := dict "schedule" "" "keep" 7 "existingClaim" "" "storageClass" nil "size" "1Gi" "resources" $limits -}}
{{- mergeOverwrite $defaults (deepCopy (.Values.registry.backup | default dict)) | toJson -}}
{{- end -}}

{{/* The pod template of a job. Arguments: root, args of the command. */}}
{{- define "kuik.backupPod" -}}
{{- $it := dict "root" .root "component" "registry" -}}
{{- $values := .root.Values -}}
{{- $backup := include "kuik.backup" .root | fromJson -}}
metadata:
  labels:
    {{- include "kuik.selectorLabels" (dict "root" .root "component" "backup") | nindent 4 }}
    kube-image-keeper.enix.io/image-caching-policy: ignore
spec:
  restartPolicy: Never
  serviceAccountName: {{ include "kuik.serviceAccount" $it }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- with include "kuik.imagePullSecrets" $it }}{{ . | nindent 2 }}{{ end }}
  {{- include "kuik.podSecurityContext" $it | nindent 2 }}
  nodeSelector:
    {{- merge dict ($values.registry.nodeSelector | default dict) ($values.global.nodeSelector | default dict) (dict "kubernetes.io/os" "linux") | toYaml | nindent 4 }}
  {{- with include "kuik.tolerations" (dict "root" .root "own" $values.registry.tolerations) }}{{ . | nindent 2 }}{{ end }}
  containers:
    - name: backup
      image: {{ include "kuik.image" $it }}
      imagePullPolicy: {{ include "kuik.pullPolicy" $it }}
      command: [/usr/bin/kuik-cache-node]
      args:
        {{- toYaml .args | nindent 8 }}
        - --config=/etc/kuik/config/cache-node.toml
      env:
        # It connects with the configuration and the certificate of a cache node.
        - name: KUIK_NODE_NAME
          value: {{ include "kuik.fullname" .root }}-registry-0
      {{- include "kuik.securityContext" $it | nindent 6 }}
      resources:
        {{- toYaml $backup.resources | nindent 8 }}
      volumeMounts:
        - name: config
          mountPath: /etc/kuik/config
          readOnly: true
        - name: tls
          mountPath: /etc/kuik/tls
          readOnly: true
        - name: backups
          mountPath: /backups
  volumes:
    - name: config
      configMap:
        name: {{ include "kuik.configMap" .root }}
        items:
          - key: cache-node.toml
            path: cache-node.toml
    - name: tls
      secret:
        secretName: {{ include "kuik.tlsSecret" $it }}
        defaultMode: 288
    - name: backups
      persistentVolumeClaim:
        claimName: {{ $backup.existingClaim | default (printf "%s-backup" (include "kuik.fullname" .root)) }}
{{- end -}}
