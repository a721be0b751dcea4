{{- $page := include "kuik.page" . | fromJson }}
{{- if $page }}
{{- /* The shared templates find a component's values under its name. */}}
{{- $values := set (deepCopy .Values) "registry-ui" $page }}
{{- $root := dict "Values" $values "Release" .Release "Chart" .Chart "Capabilities" .Capabilities }}
{{- $it := dict "root" $root "component" "registry-ui" }}
{{- $name := printf "%s-registry-ui" (include "kuik.fullname" .) }}
{{- /* Port 80 without root. Pod Security's restricted profile and OpenShift's restricted-v2 allow this sysctl. */}}
{{- $security := $page.podSecurityContext | default dict }}
{{- $sysctls := $security.sysctls | default list }}
{{- if not (contains "net.ipv4.ip_unprivileged_port_start" (toJson $sysctls)) }}
{{- $sysctls = append $sysctls (dict "name" "net.ipv4.ip_unprivileged_port_start" "value" "80") }}
{{- end }}
{{- $_ := set $page "podSecurityContext" (set $security "sysctls" $sysctls) }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
  {{- with $page.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  replicas: {{ $page.replicas }}
  revisionHistoryLimit: {{ .Values.global.revisionHistoryLimit }}
  selector:
    matchLabels:
      {{- include "kuik.selectorLabels" $it | nindent 6 }}
  template:
    metadata:
      {{- with $page.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "kuik.podLabels" $it | nindent 6 }}
    spec:
      serviceAccountName: {{ include "kuik.serviceAccount" $it }}
      enableServiceLinks: false
      {{- with include "kuik.imagePullSecrets" $it }}{{ . | nindent 6 }}{{ end }}
      {{- include "kuik.podSecurityContext" $it | nindent 6 }}
      {{- include "kuik.scheduling" $it | nindent 6 }}
      {{- with include "kuik.initContainers" $it }}{{ . | nindent 6 }}{{ end }}
      containers:
        - name: registry-ui
          image: {{ include "kuik.image" $it }}
          imagePullPolicy: {{ include "kuik.pullPolicy" $it }}
          command: [/usr/bin/kuik-controller, page]
          args:
            - --listen={{ .Values.listenAddress }}:80
            - --admin={{ .Values.listenAddress }}:8080
            - --login-dir=/etc/kuik/login
            - --cache-nodes={{ .Release.Namespace }}/{{ include "kuik.fullname" . }}-registry
            {{- with include "kuik.args" $it }}{{ . | nindent 12 }}{{ end }}
          {{- include "kuik.env" $it | nindent 10 }}
          ports:
            - name: http
              containerPort: 80
            - name: admin
              containerPort: 8080
          {{- include "kuik.securityContext" $it | nindent 10 }}
          {{- include "kuik.resources" $it | nindent 10 }}
          {{- include "kuik.httpProbes" $it | nindent 10 }}
          volumeMounts:
            - name: login
              mountPath: /etc/kuik/login
              readOnly: true
            {{- with $page.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        {{- with $page.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- /* With the keys named, the pod starts as soon as the password exists. An update of the volume would take a minute. */}}
        - name: login
          secret:
            secretName: {{ include "kuik.loginSecret" . }}
            defaultMode: 288
            items:
              - {key: username, path: username}
              - {key: password, path: password}
        {{- with $page.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
  {{- with $page.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $page.service.type | default "ClusterIP" }}
  selector:
    {{- include "kuik.selectorLabels" $it | nindent 4 }}
  ports:
    - name: http
      port: 80
      targetPort: http
{{- if not $page.auth.existingSecret }}
---
{{- /* Without a password in the values, the controllers add one, which upgrades leave as it is. */}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "kuik.loginSecret" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
{{- /* The type is that of kube-image-keeper v1, and an upgrade cannot change it. */}}
type: kubernetes.io/basic-auth
data:
  username: {{ $page.auth.username | default "admin" | b64enc | quote }}
  {{- with $page.auth.password }}
  password: {{ ternary (int64 . | toString) . (not (kindIs "string" .)) | b64enc | quote }}
  {{- end }}
{{- end }}
{{- include "kuik.pageAccount" $it }}
{{- end }}
