{{/* The web page. Its values are `registryUI`, and its objects are named `registry-ui`, as in kube-image-keeper v1. */}}

{{/*
The page's values as JSON; `{}` if it is disabled. The defaults here are for `helm upgrade --reuse-values`: the values of an
earlier chart lack the whole block.
*/}}
{{- define "kuik.page" -}}
{{- $page := dict -}}
{{- if (.Values.registryUI | default dict).enabled -}}
{{- $page = deepCopy .Values.registryUI -}}
{{- $resources := dict "requests" (dict "cpu" "10m" "memory" "32Mi") "limits" (dict "memory" "512Mi") -}}
{{- $defaults := dict "replicas" 1 "image" dict "auth" dict "service" dict "serviceAccount" (dict "create" true) "verbosity" "INFO" "resources" $resources -}}
{{- range $key, $default := $defaults }}{{ if not (hasKey $page $key) }}{{ $_ := set $page $key $default }}{{ end }}{{ end -}}
{{- end -}}
{{- toJson $page -}}
{{- end -}}

{{/* The Secret with the page's login. */}}
{{- define "kuik.loginSecret" -}}
{{- (include "kuik.page" . | fromJson).auth.existingSecret | default (printf "%s-registry-ui-basic-auth" (include "kuik.fullname" .)) -}}
{{- end -}}

{{/* True if the controllers generate the page's password. */}}
{{- define "kuik.generatesPassword" -}}
{{- with include "kuik.page" . | fromJson }}{{ if not (or .auth.existingSecret .auth.password) }}true{{ end }}{{ end -}}
{{- end -}}

{{/* The service account of the page and its permissions. Arguments: root, component. */}}
{{- define "kuik.pageAccount" -}}
{{- $name := printf "%s-registry-ui" (include "kuik.fullname" .root) -}}
{{- $namespace := .root.Release.Namespace -}}
{{- $account := include "kuik.serviceAccountValues" . | fromYaml -}}
{{- if $account.create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "kuik.serviceAccount" . }}
  namespace: {{ $namespace }}
  labels:
    {{- include "kuik.labels" . | nindent 4 }}
    {{- with $account.extraLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with $account.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- if .root.Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels:
    {{- include "kuik.labels" . | nindent 4 }}
rules:
  {{- /* To show the images with their pods, and to warm, pin, check and remove them. */}}
  - apiGroups: [kuik.enix.io]
    resources: [cachedimages]
    verbs: [get, list, create, patch, delete]
  - apiGroups: [kuik.enix.io]
    resources: [cachedimages/status]
    verbs: [patch]
  {{- /* To freeze tags, and to give them a cool-down. */}}
  - apiGroups: [kuik.enix.io]
    resources: [repositories]
    verbs: [get, list, create, patch]
  - apiGroups: [kuik.enix.io]
    resources: [prefetches]
    verbs: [list]
  {{- /* To count the ready proxies, which may be in another namespace. */}}
  - apiGroups: [apps]
    resources: [daemonsets]
    resourceNames: [{{ include "kuik.fullname" .root }}-proxy]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ $namespace }}
  labels:
    {{- include "kuik.labels" . | nindent 4 }}
rules:
  {{- /* The number of cache nodes, which `kubectl scale` may change. */}}
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ include "kuik.fullname" .root }}-registry]
    verbs: [list, watch]
  {{- /* Their addresses and machines. */}}
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [list, watch]
{{- range $kind := list "ClusterRole" "Role" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ $name }}
  {{- if eq $kind "Role" }}
  namespace: {{ $namespace }}
  {{- end }}
  labels:
    {{- include "kuik.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ $kind }}
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "kuik.serviceAccount" $ }}
    namespace: {{ $namespace }}
{{- end }}
{{- end }}
{{- end -}}
