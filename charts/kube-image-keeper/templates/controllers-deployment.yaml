{{- $it := dict "root" . "component" "controllers" }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "kuik.fullname" . }}-controllers
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
  {{- with .Values.controllers.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  replicas: {{ .Values.controllers.replicas }}
  revisionHistoryLimit: {{ .Values.global.revisionHistoryLimit }}
  selector:
    matchLabels:
      {{- include "kuik.selectorLabels" $it | nindent 6 }}
  strategy:
    {{- include "kuik.strategy" (dict "kind" "Deployment" "strategy" .Values.controllers.strategy) | nindent 4 }}
  template:
    metadata:
      {{- include "kuik.podMetadata" $it | nindent 6 }}
    spec:
      serviceAccountName: {{ include "kuik.serviceAccount" $it }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ .Values.controllers.terminationGracePeriodSeconds }}
      {{- with include "kuik.imagePullSecrets" $it }}{{ . | nindent 6 }}{{ end }}
      {{- include "kuik.podSecurityContext" $it | nindent 6 }}
      {{- include "kuik.scheduling" $it | nindent 6 }}
      {{- with include "kuik.initContainers" $it }}{{ . | nindent 6 }}{{ end }}
      containers:
        - name: controllers
          image: {{ include "kuik.image" $it }}
          imagePullPolicy: {{ include "kuik.pullPolicy" $it }}
          command: [/usr/bin/kuik-controller]
          args:
            - --config
            - /etc/kuik/config/controller.toml
            {{- if include "kuik.generatesPassword" . }}
            - --login-secret={{ include "kuik.loginSecret" . }}
            {{- end }}
            {{- with include "kuik.startupTaint" . | fromJson }}
            - --startup-taint={{ .key }}
            - --startup-timeout={{ .timeout }}
            {{- range .prefetches }}
            - {{ printf "--startup-prefetch=%s" . | quote }}
            {{- end }}
            {{- end }}
            {{- with include "kuik.args" $it }}{{ . | nindent 12 }}{{ end }}
          {{- include "kuik.env" $it | nindent 10 }}
          ports:
            - name: admin
              containerPort: 8080
          {{- include "kuik.securityContext" $it | nindent 10 }}
          {{- include "kuik.resources" $it | nindent 10 }}
          {{- include "kuik.httpProbes" $it | nindent 10 }}
          volumeMounts:
            {{- include "kuik.volumeMounts" $it | nindent 12 }}
        {{- with .Values.controllers.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "kuik.volumes" $it | nindent 8 }}
