{{/* Names and labels. The names are the same as in kube-image-keeper v1, so that existing references keep working. */}}

{{- define "kuik.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 63 | trimSuffix "-" -}}
{{- end -}}

{{/* At most 43 characters, to leave room for the longest suffix and for the hash that a StatefulSet adds in a label. */}}
{{- define "kuik.fullname" -}}
{{- if .Values.fullnameOverride -}}
{{- .Values.fullnameOverride | trunc 43 | trimSuffix "-" -}}
{{- else -}}
{{- $name := default .Chart.Name .Values.nameOverride -}}
{{- if contains $name .Release.Name -}}
{{- .Release.Name | trunc 43 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name $name | trunc 43 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "kuik.chart" -}}
{{- printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimSuffix "-" -}}
{{- end -}}

{{- define "kuik.proxyNamespace" -}}
{{- default (printf "%s-proxy" .Release.Namespace | trunc 63 | trimSuffix "-") .Values.proxy.namespaceOverride -}}
{{- end -}}

{{- define "kuik.proxyIsApart" -}}
{{- if ne (include "kuik.proxyNamespace" .) .Release.Namespace }}true{{ end -}}
{{- end -}}

{{- define "kuik.namespaceOf" -}}
{{- if eq .component "proxy" }}{{ include "kuik.proxyNamespace" .root }}{{ else }}{{ .root.Release.Namespace }}{{ end -}}
{{- end -}}

{{/* Namespaces whose pods never go through the webhook. They include kuik's own, so that kuik's pods never depend on kuik. */}}
{{- define "kuik.systemNamespaces" -}}
{{- list "kube-system" .Release.Namespace (include "kuik.proxyNamespace" .) | uniq | toJson -}}
{{- end -}}

{{/* Namespaces whose pods are not rewritten. */}}
{{- define "kuik.ignoredNamespaces" -}}
{{- $named := concat (.Values.controllers.webhook.ignoredNamespaces | default list) (include "kuik.fallbackNamespaces" . | fromJsonArray) -}}
{{- concat (include "kuik.systemNamespaces" . | fromJsonArray) $named | uniq | toJson -}}
{{- end -}}

{{/*
The namespaces that are not rewritten, but whose images are cached, and whose pods fall back to the cache. Never kuik's own. A mirror
serves kube-system like any other namespace.
*/}}
{{- define "kuik.fallbackNamespaces" -}}
{{- $names := .Values.controllers.webhook.fallbackNamespaces | default list -}}
{{- if and (include "kuik.mirror" . | fromJson) (not (has "kube-system" (.Values.controllers.webhook.ignoredNamespaces | default list))) -}}
{{- $names = append $names "kube-system" | uniq -}}
{{- end -}}
{{- without $names .Release.Namespace (include "kuik.proxyNamespace" .) | toJson -}}
{{- end -}}

{{/* The namespaces that are not rewritten, and whose images are not cached. */}}
{{- define "kuik.uncachedNamespaces" -}}
{{- $names := include "kuik.ignoredNamespaces" . | fromJsonArray -}}
{{- range include "kuik.fallbackNamespaces" . | fromJsonArray }}{{ $names = without $names . }}{{ end -}}
{{- toJson $names -}}
{{- end -}}

{{- define "kuik.selectorLabels" -}}
app.kubernetes.io/name: {{ include "kuik.name" .root }}
app.kubernetes.io/instance: {{ .root.Release.Name }}
app.kubernetes.io/component: {{ .component }}
{{- end -}}

{{/* Labels of an object. Arguments: root, component (may be empty). */}}
{{- define "kuik.labels" -}}
helm.sh/chart: {{ include "kuik.chart" .root }}
app.kubernetes.io/name: {{ include "kuik.name" .root }}
app.kubernetes.io/instance: {{ .root.Release.Name }}
{{- with .component }}
app.kubernetes.io/component: {{ . }}
{{- end }}
app.kubernetes.io/version: {{ .root.Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .root.Release.Service }}
app.kubernetes.io/part-of: kube-image-keeper
{{- with .root.Values.global.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* The service account of a component. Arguments: root, component. */}}
{{- define "kuik.serviceAccount" -}}
{{- $account := include "kuik.serviceAccountValues" . | fromYaml -}}
{{- if $account.create -}}
{{- default (printf "%s-%s" (include "kuik.fullname" .root) .component) $account.name -}}
{{- else -}}
{{- default "default" $account.name -}}
{{- end -}}
{{- end -}}

{{/* As in v1, the controllers' service account is a top-level value. */}}
{{- define "kuik.serviceAccountValues" -}}
{{- $parent := ternary .root.Values (index .root.Values .component) (eq .component "controllers") -}}
{{- toYaml ($parent.serviceAccount | default (dict "create" true)) -}}
{{- end -}}

{{- define "kuik.kubeVersion" -}}
{{- default .Capabilities.KubeVersion.Version .Values.kubeVersion -}}
{{- end -}}

{{/* True if the chart is rendered against a live cluster, unlike with `helm template`. */}}
{{- define "kuik.clusterAnswers" -}}
{{- if lookup "v1" "Namespace" "" "default" }}true{{ end -}}
{{- end -}}

{{/* Resolves `auto`, true or false. `auto` is true with a live cluster. Empty means false. Arguments: root, value. */}}
{{- define "kuik.ifClusterAnswers" -}}
{{- if eq (toString .value) "auto" }}{{ include "kuik.clusterAnswers" .root }}{{ else if eq (toString .value) "true" }}true{{ end -}}
{{- end -}}

{{/* The Secret with a component's certificate. Arguments: root, component. */}}
{{- define "kuik.tlsSecret" -}}
{{- $own := index .root.Values.certificates.existingSecrets .component -}}
{{- if and $own (eq .root.Values.certificates.mode "existing") -}}
{{- $own -}}
{{- else -}}
{{- printf "%s-%s-tls" (include "kuik.fullname" .root) .component -}}
{{- end -}}
{{- end -}}
