{{- $it := dict "root" . "component" "registry" }}
{{- $persistence := .Values.registry.persistence }}
{{- $persistent := include "kuik.persistent" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "kuik.fullname" . }}-registry
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
  {{- $annotations := dict }}
  {{- if and (not $persistent) (eq (toString $persistence.enabled) "auto") (not (include "kuik.clusterAnswers" .)) }}
  {{- /* An annotation, because GitOps tools do not show the notes. */}}
  {{- $_ := set $annotations "kuik.enix.io/no-volumes" "no cluster was asked for its storage: set registry.persistence.enabled to false to keep these emptyDirs; with true, install anew" }}
  {{- end }}
  {{- with merge dict (.Values.registry.annotations | default dict) $annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- with include "kuik.replicasField" . }}{{ . | nindent 2 }}{{ end }}
  revisionHistoryLimit: {{ .Values.global.revisionHistoryLimit }}
  serviceName: {{ include "kuik.fullname" . }}-registry-peers
  {{- /* The cache nodes form their cluster together, so they must start together. */}}
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "kuik.selectorLabels" $it | nindent 6 }}
  updateStrategy:
    {{- include "kuik.registryStrategy" . | nindent 4 }}
  {{- if and $persistent (semverCompare ">=1.27-0" (include "kuik.kubeVersion" .)) }}
  persistentVolumeClaimRetentionPolicy:
    {{- toYaml $persistence.retention | nindent 4 }}
  {{- end }}
  template:
    metadata:
      {{- include "kuik.podMetadata" $it | nindent 6 }}
    spec:
      serviceAccountName: {{ include "kuik.serviceAccount" $it }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.registry.terminationGracePeriodSeconds }}
      {{- with include "kuik.imagePullSecrets" $it }}{{ . | nindent 6 }}{{ end }}
      {{- include "kuik.podSecurityContext" $it | nindent 6 }}
      {{- include "kuik.scheduling" $it | nindent 6 }}
      {{- with include "kuik.initContainers" $it }}{{ . | nindent 6 }}{{ end }}
      containers:
        - name: registry
          image: {{ include "kuik.image" $it }}
          imagePullPolicy: {{ include "kuik.pullPolicy" $it }}
          command: [/usr/bin/kuik-cache-node]
          args:
            - --config
            - /etc/kuik/config/cache-node.toml
            {{- with include "kuik.args" $it }}{{ . | nindent 12 }}{{ end }}
          {{- include "kuik.env" $it | nindent 10 }}
          ports:
            - name: registry
              containerPort: 5000
            - name: grpc
              containerPort: 5001
            - name: admin
              containerPort: 8080
            {{- if include "kuik.share" . | fromJson }}
            - name: share
              containerPort: 5003
            {{- end }}
          {{- include "kuik.securityContext" $it | nindent 10 }}
          {{- include "kuik.resources" $it | nindent 10 }}
          {{- include "kuik.httpProbes" $it | nindent 10 }}
          volumeMounts:
            {{- include "kuik.volumeMounts" $it | nindent 12 }}
            - name: kek
              mountPath: /etc/kuik/kek
              readOnly: true
            {{- if .Values.upstream.credentialsSecret }}
            - name: credentials
              mountPath: /etc/kuik/credentials
              readOnly: true
            {{- end }}
            {{- if include "kuik.storeProvider" . }}
            - name: object-store
              mountPath: /etc/kuik/object-store
              readOnly: true
            {{- end }}
            {{- range $name, $_ := include "kuik.shareSecrets" . | fromJson }}
            - name: {{ $name }}
              mountPath: /etc/kuik/{{ $name }}
              readOnly: true
            {{- end }}
            - name: kuik-data
              mountPath: /var/lib/kuik
            - name: tmp
              mountPath: /tmp
        {{- with .Values.registry.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "kuik.volumes" $it | nindent 8 }}
        - name: kek
          secret:
            secretName: {{ include "kuik.fullname" . }}-kek
            defaultMode: 288
        {{- with .Values.upstream.credentialsSecret }}
        - name: credentials
          secret:
            secretName: {{ . }}
            defaultMode: 288
            # Without the Secret, cache nodes still serve cached images.
            optional: true
            # A Secret has one of these keys, depending on its type.
            items:
              - key: .dockercfg
                path: config.json
              - key: .dockerconfigjson
                path: config.json
        {{- end }}
        {{- if include "kuik.storeProvider" . }}
        {{- include "kuik.storeVolume" . | nindent 8 }}
        {{- end }}
        {{- range $name, $secret := include "kuik.shareSecrets" . | fromJson }}
        - name: {{ $name }}
          secret:
            secretName: {{ quote $secret }}
            defaultMode: 288
            # Without the Secret, cache nodes still serve pods.
            optional: true
        {{- end }}
        - name: tmp
          emptyDir:
            sizeLimit: 64Mi
        {{- if not $persistent }}
        - name: kuik-data
          emptyDir:
            sizeLimit: {{ $persistence.size }}
        {{- end }}
  {{- if $persistent }}
  volumeClaimTemplates:
    {{- include "kuik.volumeClaimTemplates" . | trim | nindent 4 }}
  {{- end }}
