{{- /* The controllers write the recalled digests into it, so that a new proxy knows them while the cache nodes are down. */}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kuik.fullname" . }}-recalls
  namespace: {{ include "kuik.proxyNamespace" . }}
  labels:
    {{- include "kuik.labels" (dict "root" . "component" "proxy") | nindent 4 }}
{{- if .Values.rbac.create }}
{{- $controllers := dict "root" . "component" "controllers" }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "kuik.fullname" . }}-recalls
  namespace: {{ include "kuik.proxyNamespace" . }}
  labels:
    {{- include "kuik.labels" $controllers | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [{{ include "kuik.fullname" . }}-recalls]
    verbs: [patch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "kuik.fullname" . }}-recalls
  namespace: {{ include "kuik.proxyNamespace" . }}
  labels:
    {{- include "kuik.labels" $controllers | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "kuik.fullname" . }}-recalls
subjects:
  - kind: ServiceAccount
    name: {{ include "kuik.serviceAccount" $controllers }}
    namespace: {{ .Release.Namespace }}
{{- end }}
