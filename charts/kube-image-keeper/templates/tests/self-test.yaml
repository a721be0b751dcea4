{{- /*
For helm test: checks that the API server calls the webhook for a pod in tests.namespace, that cache nodes and proxies are ready, and that the cache has a quorum. The
test pod stays, in the release's namespace, because `helm test --logs` looks for it there.
*/}}
{{- if include "kuik.ifClusterAnswers" (dict "root" . "value" .Values.tests.enabled) }}
{{- $it := dict "root" . "component" "controllers" }}
{{- $name := printf "%s-test" (include "kuik.fullname" .) }}
{{- $cacheNodes := printf "%s-registry" (include "kuik.fullname" .) }}
{{- $proxies := printf "%s-proxy" (include "kuik.fullname" .) }}
{{- $proxyNamespace := include "kuik.proxyNamespace" . }}
{{- $labels := include "kuik.labels" (dict "root" . "component" "test") }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
{{- if .Values.rbac.create }}
{{- $own := list
  (dict "of" "cache-nodes" "namespace" .Release.Namespace "kind" "statefulsets" "name" $cacheNodes)
  (dict "of" "proxies" "namespace" $proxyNamespace "kind" "daemonsets" "name" $proxies)
}}
{{- range $own }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}-{{ .of }}
  namespace: {{ .namespace }}
  labels:
    {{- $labels | nindent 4 }}
rules:
  - apiGroups: [apps]
    resources: [{{ .kind }}]
    resourceNames: [{{ .name }}]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}-{{ .of }}
  namespace: {{ .namespace }}
  labels:
    {{- $labels | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}-{{ .of }}
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- /* Hooks, because they are needed only during the test, and their namespace may not exist. They have the pod's name, because Helm shows that pod's logs for them too. */}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Values.tests.namespace }}
  labels:
    {{- $labels | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
rules:
  {{- /* A dry run needs the same permission as a real request. */}}
  - apiGroups: [""]
    resources: [pods]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Values.tests.namespace }}
  labels:
    {{- $labels | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ $name }}
    namespace: {{ .Release.Namespace }}
{{- end }}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- $labels | nindent 4 }}
    kube-image-keeper.enix.io/image-caching-policy: ignore
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  restartPolicy: Never
  serviceAccountName: {{ $name }}
  enableServiceLinks: false
  {{- with include "kuik.imagePullSecrets" $it }}{{ . | nindent 2 }}{{ end }}
  {{- include "kuik.podSecurityContext" $it | nindent 2 }}
  nodeSelector:
    kubernetes.io/os: linux
  {{- with include "kuik.tolerations" (dict "root" .) }}{{ . | nindent 2 }}{{ end }}
  containers:
    - name: test
      image: {{ include "kuik.image" $it }}
      imagePullPolicy: {{ include "kuik.pullPolicy" $it }}
      command: [/usr/bin/kuik-controller, self-test]
      args:
        - --namespace={{ .Values.tests.namespace }}
        - --cache-nodes={{ .Release.Namespace }}/{{ $cacheNodes }}
        - --proxies={{ $proxyNamespace }}/{{ $proxies }}
        - --cache-status={{ $cacheNodes }}-peers.{{ .Release.Namespace }}.svc:8080
        {{- if not (include "kuik.rewrites" .) }}
        - --no-webhook
        {{- end }}
        {{- if include "kuik.mirror" . | fromJson }}
        - --mirror-report-port={{ include "kuik.metricsPort" . }}
        - --node-address=$(NODE_ADDRESS)
        {{- end }}
      env:
        - name: NODE_ADDRESS
          valueFrom:
            fieldRef:
              fieldPath: status.hostIP
        - name: KUIK_LOG_FORMAT
          value: {{ .Values.logFormat | quote }}
      {{- include "kuik.securityContext" $it | nindent 6 }}
      resources:
        requests:
          cpu: 10m
          memory: 32Mi
        limits:
          memory: 128Mi
{{- end }}
