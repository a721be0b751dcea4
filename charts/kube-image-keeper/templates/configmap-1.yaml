{{- /*
The configuration of version 0.1.0 (commit 0cdc728), for its pods that restart while an upgrade replaces them: components
refuse a file with an unknown key. So no key is ever added here; the minor version after the next drops this file.
*/ -}}
{{- define "kuik1.registryHost" -}}
{{- $name := include "kuik.fullname" .root -}}
{{- printf "%s-registry-%d.%s-registry-peers.%s.svc" $name (int .ordinal) $name .root.Release.Namespace -}}
{{- end -}}

{{- define "kuik1.tlsFiles" -}}
{ ca = "/etc/kuik/tls/ca.crt", cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
{{- end -}}

{{- define "kuik1.grpcNodes" -}}
nodes = [
{{- range until (int (include "kuik.replicas" .)) }}
  { ordinal = {{ . }}, grpc = "https://{{ include "kuik1.registryHost" (dict "root" $ "ordinal" .) }}:5001" },
{{- end }}
]
{{- end -}}

{{- define "kuik1.config.upstream" -}}
{{- $hosts := dict -}}
{{- range .Values.insecureRegistries -}}
{{- $host := include "kuik.sourceHost" . -}}
{{- $rule := dict "insecure" true -}}
{{- if hasPrefix "http://" (lower .) }}{{ $_ := set $rule "url" (printf "http://%s" (include "kuik.sourceAddress" .)) }}{{ end -}}
{{- $_ := set $hosts $host $rule -}}
{{- end -}}
{{- range $host, $rule := deepCopy (.Values.upstream.hosts | default dict) -}}
{{- $host = include "kuik.sourceHost" $host -}}
{{- $_ := set $hosts $host (mergeOverwrite (get $hosts $host | default dict) $rule) -}}
{{- end -}}
{{- range $host, $rule := $hosts }}
[upstream.hosts.{{ toJson $host }}]
{{- range $key, $value := pick $rule "url" "insecure" "realms" "ca_files" "client_certificate" "client_key" }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{ end -}}
{{- end -}}

{{- define "kuik1.config.cache-node" -}}
data_dir = "/var/lib/kuik"
copies = {{ int .Values.registry.copies }}
allow_genesis = true
tls = {{ include "kuik1.tlsFiles" . }}
peers = [
{{- range until (int (include "kuik.replicas" .)) }}
  {{- $host := include "kuik1.registryHost" (dict "root" $ "ordinal" .) }}
  { ordinal = {{ . }}, grpc = "https://{{ $host }}:5001", registry = "https://{{ $host }}:5000", admin = "http://{{ $host }}:8080" },
{{- end }}
]

[listen]
registry = "{{ .Values.listenAddress }}:5000"
grpc = "{{ .Values.listenAddress }}:5001"
admin = "{{ .Values.listenAddress }}:8080"

[access]
enforce = true
keys_dir = "/etc/kuik/kek"
{{- with include "kuik.quotaBytes" . }}

[storage]
quota_bytes = {{ . }}
{{- end }}

{{- /* Version 0.1.0 accepts neither days nor durations with several units. */}}
{{- $policy := "^(always|never|after: ?[0-9]+[smh])$" }}

[freshness]
default = {{ toJson (ternary .Values.freshness.default "always" (regexMatch $policy .Values.freshness.default)) }}
{{- range .Values.freshness.rules }}
{{- if regexMatch $policy .policy }}

[[freshness.rules]]
pattern = {{ toJson .pattern }}
policy = {{ toJson .policy }}
{{- end }}
{{- end }}
{{- if .Values.upstream.credentialsSecret }}

[upstream]
credentials_file = "/etc/kuik/credentials/config.json"
{{- end }}
{{ include "kuik1.config.upstream" . }}
{{- end -}}

{{- define "kuik1.config.proxy" -}}
{{- $port := int .Values.proxy.hostPort -}}
listen = ["127.0.0.1:{{ $port }}", "[::1]:{{ $port }}"]
admin = "{{ .Values.listenAddress }}:{{ include "kuik1.metricsPort" . }}"
reuse_port = true
check_socket = "/run/kuik/proxy.sock"
limits = { drain_seconds = {{ sub (int .Values.proxy.terminationGracePeriodSeconds) 15 | max 1 }} }
tls = {{ include "kuik1.tlsFiles" . }}
nodes = [
{{- range until (int (include "kuik.replicas" .)) }}
  { ordinal = {{ . }}, registry = "https://{{ include "kuik1.registryHost" (dict "root" $ "ordinal" .) }}:5000" },
{{- end }}
]
{{ include "kuik1.config.upstream" . }}
{{- end -}}

{{/* In v1's values this port is on the pod's own network, so it only applies if they ask for the host's. */}}
{{- define "kuik1.metricsPort" -}}
{{- if eq (toString .Values.proxy.hostNetwork) "false" }}7440{{ else }}{{ int .Values.proxy.metricsPort }}{{ end -}}
{{- end -}}

{{- define "kuik1.config.webhook" -}}
listen = "{{ .Values.listenAddress }}:9443"
admin = "{{ .Values.listenAddress }}:8080"
namespace = {{ toJson .Release.Namespace }}
proxy_port = {{ int .Values.proxy.hostPort }}
replicas = {{ int .Values.webhook.replicas | max 1 }}
policy_file = "/etc/kuik/config/policy.toml"
serving = { cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
tls = {{ include "kuik1.tlsFiles" . }}
proxy = { namespace = {{ include "kuik.proxyNamespace" . | toJson }}, daemonset = "{{ include "kuik.fullname" . }}-proxy" }
{{ include "kuik1.grpcNodes" . }}
{{- end -}}

{{- define "kuik1.config.policy" -}}
{{- with .Values.controllers.webhook -}}
ignored_namespaces = {{ include "kuik.ignoredNamespaces" $ }}
ignored_images = {{ toJson (.ignoredImages | default list) }}
accepted_images = {{ toJson (.acceptedImages | default list) }}
ignore_pull_policy_always = {{ .ignorePullPolicyAlways | default false }}
{{- if not (kindIs "invalid" .skipOwners) }}
skip_owners = {{ toJson .skipOwners }}
{{- end }}
{{- if not (kindIs "invalid" .skipLabels) }}
skip_labels = {{ toJson .skipLabels }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "kuik1.config.controller" -}}
admin = "{{ .Values.listenAddress }}:8080"
namespace = {{ toJson .Release.Namespace }}
fullname = {{ include "kuik.fullname" . | toJson }}
cluster_domain = {{ toJson .Values.clusterDomain }}
proxy_namespace = {{ include "kuik.proxyNamespace" . | toJson }}
proxy_port = {{ int .Values.proxy.hostPort }}
expiry_delay_days = {{ int .Values.cachedImagesExpiryDelay }}
architectures = {{ toJson .Values.architectures }}
max_concurrent_reconciles = {{ int .Values.controllers.maxConcurrentCachedImageReconciles }}
ignored_namespaces = {{ include "kuik.ignoredNamespaces" . }}
restore = { enabled = {{ .Values.controllers.restoreImages }} }
{{ include "kuik1.grpcNodes" . }}

[certificates]
{{- if eq .Values.certificates.mode "self" }}
mode = "self"
{{- else }}
mode = "provided"
tls = {{ include "kuik1.tlsFiles" . }}
{{- end }}
{{- end -}}
{{- $files := dict "cache-node.toml" "cache-node" "webhook.toml" "webhook" "policy.toml" "policy" "controller.toml" "controller" }}
{{- if not (include "kuik.proxyIsApart" .) }}{{ $_ := set $files "proxy.toml" "proxy" }}{{ end }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kuik.fullname" . }}-config
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" (dict "root" . "component" "") | nindent 4 }}
data:
  {{- range $file, $name := $files }}
  {{ $file }}: |
    {{- include (printf "kuik1.config.%s" $name) $ | trim | nindent 4 }}
  {{- end }}
{{- if include "kuik.proxyIsApart" . }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kuik.fullname" . }}-config
  namespace: {{ include "kuik.proxyNamespace" . }}
  labels:
    {{- include "kuik.labels" (dict "root" . "component" "") | nindent 4 }}
data:
  proxy.toml: |
    {{- include "kuik1.config.proxy" . | trim | nindent 4 }}
{{- end }}
