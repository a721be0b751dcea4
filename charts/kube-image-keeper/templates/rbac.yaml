{{- if .Values.rbac.create }}
{{- $fullname := include "kuik.fullname" . }}
{{- $proxyNamespace := include "kuik.proxyNamespace" . }}
{{- $controllers := dict "root" . "component" "controllers" }}
{{- $webhook := dict "root" . "component" "webhook" }}
{{- $ownCertificates := eq .Values.certificates.mode "self" }}
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $fullname }}-controllers
  labels:
    {{- include "kuik.labels" $controllers | nindent 4 }}
rules:
  {{- /* To find out which images are in use, and to restore the original images of containers that wait for one. */}}
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, patch]
  - apiGroups: [""]
    resources: [serviceaccounts]
    verbs: [get]
  {{- if .Values.rbac.pullSecrets }}
  {{- /* Pull secrets, by their names in pods and service accounts. */}}
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get]
  {{- end }}
  {{- /* Images of workloads that have no pods at the moment. */}}
  - apiGroups: [apps]
    resources: [daemonsets, deployments, statefulsets]
    verbs: [list, watch]
  - apiGroups: [batch]
    resources: [cronjobs, jobs]
    verbs: [list, watch]
  {{- /* The nodes' architectures, and for Prefetches their labels and images. Only the startup taint needs more. */}}
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch{{ if include "kuik.startupTaint" . | fromJson }}, get, patch{{ end }}]
  {{- /* The namespaces that have opted out with a label. */}}
  - apiGroups: [""]
    resources: [namespaces]
    verbs: [list, watch]
  {{- /* To name the machine of a volume that cannot follow its cache node. */}}
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get]
  - apiGroups: [events.k8s.io]
    resources: [events]
    verbs: [get, create, patch]
  {{- /* Only this group lets the message of an event change. */}}
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]
  - apiGroups: [kuik.enix.io]
    resources: [cachedimages, repositories]
    verbs: [get, list, watch, create, patch]
  {{- /* Expired CachedImages. */}}
  - apiGroups: [kuik.enix.io]
    resources: [cachedimages]
    verbs: [delete]
  - apiGroups: [kuik.enix.io]
    resources: [cachedimages/status, repositories/status, prefetches/status, recalls/status]
    verbs: [patch]
  - apiGroups: [kuik.enix.io]
    resources: [recalls]
    verbs: [list, watch]
  {{- /* Also without prefetch.enabled, to tell a Prefetch that it is off. */}}
  - apiGroups: [kuik.enix.io]
    resources: [prefetches]
    verbs: [list, watch]
  {{- /* To write the CA into them, and to delete them first in an uninstall. */}}
  - apiGroups: [admissionregistration.k8s.io]
    resources: [mutatingwebhookconfigurations]
    resourceNames: [{{ $fullname }}-mutating-webhook, {{ $fullname }}-mutating-webhook-fallback]
    verbs: [{{ if $ownCertificates }}get, patch, {{ end }}delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $fullname }}-controllers
  labels:
    {{- include "kuik.labels" $controllers | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $fullname }}-controllers
subjects:
  - kind: ServiceAccount
    name: {{ include "kuik.serviceAccount" $controllers }}
    namespace: {{ .Release.Namespace }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $fullname }}-controllers
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" $controllers | nindent 4 }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ $fullname }}-controllers]
    verbs: [get, update, delete]
  {{- /* An uninstall stops the controllers before it undoes their changes. */}}
  - apiGroups: [apps]
    resources: [deployments]
    resourceNames: [{{ $fullname }}-controllers]
    verbs: [get, delete]
  {{- /* The pod of `helm test`, which stays for its logs. */}}
  - apiGroups: [""]
    resources: [pods]
    resourceNames: [{{ $fullname }}-test]
    verbs: [delete]
  {{- if include "kuik.prefetch" . | fromJson }}
  - apiGroups: [""]
    resources: [podtemplates]
    resourceNames: [{{ $fullname }}-prefetch]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods]
    verbs: [create, delete]
  {{- end }}
  {{- /* The condition on the cache nodes' pods that says whether the cache survives the loss of another one. */}}
  - apiGroups: [""]
    resources: [pods/status]
    verbs: [patch]
  {{- /* Cache nodes whose volume cannot follow them. The names allow for `kubectl scale`. */}}
  {{- $cacheNodes := until (int (max 9 (int (include "kuik.replicas" .)))) }}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames:
      {{- range $cacheNodes }}
      - kuik-data-{{ $fullname }}-registry-{{ . }}
      {{- end }}
    verbs: [get{{ if .Values.registry.persistence.replaceLost }}, delete{{ end }}]
  {{- /* Also cache nodes that never started, and so keep an upgrade from repairing the install. */}}
  - apiGroups: [""]
    resources: [pods]
    resourceNames:
      {{- range $cacheNodes }}
      - {{ $fullname }}-registry-{{ . }}
      {{- end }}
    verbs: [delete]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  {{- /* The key that encrypts credentials is created once and never changed. */}}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $fullname }}-kek]
    verbs: [get]
  {{- if include "kuik.generatesPassword" . }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ include "kuik.loginSecret" . }}]
    verbs: [get, update]
  {{- end }}
  {{- if $ownCertificates }}
  - apiGroups: [""]
    resources: [secrets]
    resourceNames:
      {{- range list "ca" "registry-tls" "webhook-tls" }}
      - {{ $fullname }}-{{ . }}
      {{- end }}
      {{- if not (include "kuik.proxyIsApart" .) }}
      - {{ $fullname }}-proxy-tls
      {{- end }}
    verbs: [get, update, delete]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $fullname }}-controllers
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" $controllers | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $fullname }}-controllers
subjects:
  - kind: ServiceAccount
    name: {{ include "kuik.serviceAccount" $controllers }}
    namespace: {{ .Release.Namespace }}
{{- if and $ownCertificates (include "kuik.proxyIsApart" .) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $fullname }}-controllers-proxy
  namespace: {{ $proxyNamespace }}
  labels:
    {{- include "kuik.labels" $controllers | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [{{ $fullname }}-proxy-tls]
    verbs: [get, update, delete]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $fullname }}-controllers-proxy
  namespace: {{ $proxyNamespace }}
  labels:
    {{- include "kuik.labels" $controllers | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $fullname }}-controllers-proxy
subjects:
  - kind: ServiceAccount
    name: {{ include "kuik.serviceAccount" $controllers }}
    namespace: {{ .Release.Namespace }}
{{- end }}
{{- /* Not just a truth test, for `helm upgrade --reuse-values`: the values of an earlier chart lack this key. */}}
{{- $triesPods := ne (toString .Values.rbac.imagePolicies) "false" }}
{{- if or $triesPods (include "kuik.prefetch" . | fromJson) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $fullname }}-webhook
  labels:
    {{- include "kuik.labels" $webhook | nindent 4 }}
rules:
  {{- if include "kuik.prefetch" . | fromJson }}
  {{- /* To let pods fall back to prefetched images while the cache is down. */}}
  - apiGroups: [kuik.enix.io]
    resources: [prefetches]
    verbs: [list, watch]
  {{- end }}
  {{- if $triesPods }}
  {{- /* For the dry runs that try a rewritten pod with the other admission rules. webhook-dry-runs.yaml forbids real changes. */}}
  - apiGroups: [""]
    resources: [pods]
    verbs: [create, update]
  - apiGroups: [""]
    resources: [pods/ephemeralcontainers]
    verbs: [update]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $fullname }}-webhook
  labels:
    {{- include "kuik.labels" $webhook | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $fullname }}-webhook
subjects:
  - kind: ServiceAccount
    name: {{ include "kuik.serviceAccount" $webhook }}
    namespace: {{ .Release.Namespace }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $fullname }}-webhook
  namespace: {{ $proxyNamespace }}
  labels:
    {{- include "kuik.labels" $webhook | nindent 4 }}
rules:
  {{- /* The webhook rewrites nothing while no proxy is ready. */}}
  - apiGroups: [apps]
    resources: [daemonsets]
    resourceNames: [{{ $fullname }}-proxy]
    verbs: [list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $fullname }}-webhook
  namespace: {{ $proxyNamespace }}
  labels:
    {{- include "kuik.labels" $webhook | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $fullname }}-webhook
subjects:
  - kind: ServiceAccount
    name: {{ include "kuik.serviceAccount" $webhook }}
    namespace: {{ .Release.Namespace }}
{{- end }}
