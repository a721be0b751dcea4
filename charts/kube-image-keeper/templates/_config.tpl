{{/* The components' configuration files. Strings are written with toJson, because a JSON string is a valid TOML string. */}}

{{/*
During an upgrade, pods of the previous version still read their old files, and they reject unknown keys. So the first new
key after a release increments this number, and a copy of the release's files stays under the old name.
*/}}
{{- define "kuik.configMap" -}}
{{ include "kuik.numberedConfigMap" . }}4
{{- end -}}

{{/* The start of the name of every ConfigMap but the first release's. */}}
{{- define "kuik.numberedConfigMap" -}}
{{ include "kuik.fullname" . }}-config-
{{- end -}}

{{- define "kuik.registryHost" -}}
{{- $name := include "kuik.fullname" .root -}}
{{- printf "%s-registry-%d.%s-registry-peers.%s.svc" $name (int .ordinal) $name .root.Release.Namespace -}}
{{- end -}}

{{- define "kuik.tlsFiles" -}}
{ ca = "/etc/kuik/tls/ca.crt", cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
{{- end -}}

{{- define "kuik.grpcNodes" -}}
nodes = [
{{- range until (int (include "kuik.replicas" .)) }}
  { ordinal = {{ . }}, grpc = "https://{{ include "kuik.registryHost" (dict "root" $ "ordinal" .) }}:5001" },
{{- end }}
]
{{- end -}}

{{/* The cache nodes with all their ports, for the cache nodes themselves. */}}
{{- define "kuik.peers" -}}
peers = [
{{- range until (int (include "kuik.replicas" .)) }}
  {{- $host := include "kuik.registryHost" (dict "root" $ "ordinal" .) }}
  { ordinal = {{ . }}, grpc = "https://{{ $host }}:5001", registry = "https://{{ $host }}:5000", admin = "http://{{ $host }}:8080" },
{{- end }}
]
{{- end -}}

{{- define "kuik.registryNodes" -}}
nodes = [
{{- range until (int (include "kuik.replicas" .)) }}
  { ordinal = {{ . }}, registry = "https://{{ include "kuik.registryHost" (dict "root" $ "ordinal" .) }}:5000" },
{{- end }}
]
{{- end -}}

{{- define "kuik.config.offline" -}}
{{- if and .Values.upstream.offline (not .IsForEarlierVersion) }}
offline = {{ toJson .Values.upstream.offline }}
{{- end -}}
{{- end -}}

{{- define "kuik.config.upstream" -}}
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
{{- if $.IsForEarlierVersion }}{{ $rule = omit $rule "connections_max" "background_bytes_per_second" }}{{ end }}
{{- range $key, $value := $rule }}
{{ $key }} = {{ toJson $value }}
{{- end }}
{{ end -}}
{{- end -}}

{{/* Addresses for a node that `kubectl scale` has added. The peers do not include it. */}}
{{- define "kuik.ownAddress" -}}
{{- $name := include "kuik.fullname" . -}}
{{- $host := printf "%s-registry-{ordinal}.%s-registry-peers.%s.svc" $name $name .Release.Namespace -}}
{ grpc = "https://{{ $host }}:5001", registry = "https://{{ $host }}:5000", admin = "http://{{ $host }}:8080" }
{{- end -}}

{{- define "kuik.config.storage" -}}
{{- $lines := list -}}
{{- with include "kuik.quotaBytes" . }}{{ $lines = append $lines (printf "quota_bytes = %s" .) }}{{ end -}}
{{- with include "kuik.copyBytesPerSecond" . }}{{ $lines = append $lines (printf "copy_bytes_per_second = %s" .) }}{{ end -}}
{{- $lines = append $lines (printf "unused_grace_seconds = %s" (include "kuik.seconds" (.Values.registry.unusedGrace | default "1h"))) -}}
{{- /* For images without a CachedImage. It does not follow cachedImagesExpiryDelay, whose change would restart the cache nodes. */ -}}
{{- $lines = append $lines "unused_expiry_seconds = 2592000" -}}
{{- /* The values of an earlier chart (--reuse-values) lack it. */ -}}
{{- $versions := .Values.registry.versionsKept -}}
{{- $lines = append $lines (printf "versions_kept = %d" (ternary 2 $versions (kindIs "invalid" $versions) | int)) -}}
{{- with .Values.registry }}{{ if not (kindIs "invalid" .scrubDays) }}{{ $lines = append $lines (mul .scrubDays 86400 | printf "scrub_interval_seconds = %d") }}{{ end }}{{ end -}}
{{- if not .IsForEarlierVersion -}}
{{- /* An emptyDir is on the node's disk. By default, the kubelet evicts pods once less than 15 % of that is free. */ -}}
{{- if not (include "kuik.persistent" .) }}{{ $lines = append $lines "leave_free_percent = 20" }}{{ end -}}
{{- if eq (toString .Values.registry.keepOnlyCopies) "false" }}{{ $lines = append $lines "keep_only_copies = false" }}{{ end -}}
{{- end -}}
{{- join "\n" $lines -}}
{{- end -}}

{{/* The access rules as an array; empty if there are none. The values of an earlier chart (--reuse-values) lack `access`. */}}
{{- define "kuik.accessRules" -}}
{{- with (.Values.access | default dict).rules -}}
[
{{- range . }}
  { repositories = {{ toJson .repositories }}, namespaces = {{ toJson .namespaces }}{{ if and .accounts (not $.IsForEarlierVersion) }}, accounts = {{ toJson .accounts }}{{ end }}{{ with .credentials }}, credentials = {{ toJson . }}{{ end }} },
{{- end }}
]
{{- end -}}
{{- end -}}

{{/* The keys of a cache node's section `access` that are reloaded. */}}
{{- define "kuik.config.access" -}}
{{- with include "kuik.accessRules" . }}
rules = {{ . }}
{{- end }}
{{- if (.Values.access | default dict).instanceCredentials }}
instance_credentials = true
{{- end }}
{{- end -}}

{{- define "kuik.config.controllerAccess" -}}
{{- with include "kuik.accessRules" . }}
access.rules = {{ . }}
{{- end }}
{{- end -}}

{{- define "kuik.config.cache-node" -}}
data_dir = "/var/lib/kuik"
own_address = {{ include "kuik.ownAddress" . }}
{{- $grace := int .Values.registry.terminationGracePeriodSeconds }}
leave_seconds = {{ max (sub $grace 45) (div $grace 2) 1 }}
keeps_disk = {{ not (empty (include "kuik.persistent" .)) }}
copies = {{ int .Values.registry.copies }}
allow_genesis = true
tls = {{ include "kuik.tlsFiles" . }}
{{ include "kuik.peers" . }}

[listen]
registry = "{{ .Values.listenAddress }}:5000"
grpc = "{{ .Values.listenAddress }}:5001"
admin = "{{ .Values.listenAddress }}:8080"
{{- if include "kuik.ownImagePort" . }}
client = "{{ .Values.listenAddress }}:5002"
{{- end }}

[access]
enforce = true
keys_dir = "/etc/kuik/kek"
{{- include "kuik.config.access" . }}
{{- if include "kuik.ownImagePort" . }}
open_images = [{{ include "kuik.image" (dict "root" . "component" "proxy") | toJson }}]
{{- end }}

[storage]
{{ include "kuik.config.storage" . }}
{{- include "kuik.config.objectStore" . }}
{{- include "kuik.config.share" . }}

[freshness]
default = {{ toJson .Values.freshness.default }}
{{- with .Values.freshness.checkInterval }}
check_interval = {{ toJson . }}
{{- end }}
{{- range .Values.freshness.rules }}

[[freshness.rules]]
pattern = {{ toJson .pattern }}
policy = {{ toJson .policy }}
{{- end }}
{{- if or .Values.upstream.credentialsSecret (include "kuik.config.offline" .) }}

[upstream]
{{- if .Values.upstream.credentialsSecret }}
credentials_file = "/etc/kuik/credentials/config.json"
{{- end }}
{{- include "kuik.config.offline" . }}
{{- end }}
{{- include "kuik.config.parent" . }}
{{ include "kuik.config.upstream" . }}
{{- end -}}

{{- define "kuik.config.proxy" -}}
{{- $port := int .Values.proxy.hostPort -}}
listen = ["127.0.0.1:{{ $port }}", "[::1]:{{ $port }}"]
admin = "{{ .Values.listenAddress }}:{{ include "kuik.metricsPort" . }}"
reuse_port = true
check_socket = "/run/kuik/proxy.sock"
limits = { drain_seconds = {{ sub (int .Values.proxy.terminationGracePeriodSeconds) 15 | max 1 }} }
tls = {{ include "kuik.tlsFiles" . }}
{{- if not (dig "localReads" true (.Values.zones | default dict)) }}
zone_reads = false
{{- end }}
{{- with include "kuik.mirror" . | fromJson }}
mirror = { skip = {{ toJson .skip }} }
{{- end }}
{{- with include "kuik.peerExchange" . | fromJson }}
peers = { listen = "{{ $.Values.listenAddress }}:{{ int .port }}", fan_out = {{ int .fanOut }}{{ if .contentStore }}, content_store = "/var/lib/content-store"{{ end }} }
{{- end }}
{{ include "kuik.registryNodes" . }}
{{- with include "kuik.config.offline" . }}

[upstream]{{ . }}
{{- end }}
{{ include "kuik.config.upstream" . }}
{{- end -}}

{{/* In v1's values, metricsPort is a port of the pod unless hostNetwork is set. Only with hostNetwork does it apply here. */}}
{{- define "kuik.metricsPort" -}}
{{- if eq (toString .Values.proxy.hostNetwork) "false" }}7440{{ else }}{{ int .Values.proxy.metricsPort }}{{ end -}}
{{- end -}}

{{/* Port for a component's health and metrics. On the host network NodeLocal DNSCache and others already use 8080. */}}
{{- define "kuik.adminPort" -}}
{{- if eq .component "webhook" }}{{ .root.Values.webhook.metricsPort | default (ternary 7441 8080 (.root.Values.webhook.hostNetwork | default false)) }}{{ else }}8080{{ end -}}
{{- end -}}

{{/* NodePort that serves kuik's own image; empty if disabled, and with the values of an earlier chart. */}}
{{- define "kuik.ownImagePort" -}}
{{- with (.Values.ownImage | default dict).nodePort }}{{ int . }}{{ end -}}
{{- end -}}

{{- /* The default is for `helm upgrade --reuse-values`: the values of an earlier chart lack this key. */ -}}
{{- define "kuik.webhookPort" -}}
{{- .Values.webhook.port | default 9443 -}}
{{- end -}}

{{- define "kuik.config.webhook" -}}
listen = "{{ .Values.listenAddress }}:{{ include "kuik.webhookPort" . }}"
admin = "{{ .Values.listenAddress }}:{{ include "kuik.adminPort" (dict "root" . "component" "webhook") }}"
namespace = {{ toJson .Release.Namespace }}
proxy_port = {{ int .Values.proxy.hostPort }}
replicas = {{ int .Values.webhook.replicas | max 1 }}
policy_file = "/etc/kuik/config/policy.toml"
serving = { cert = "/etc/kuik/tls/tls.crt", key = "/etc/kuik/tls/tls.key" }
tls = {{ include "kuik.tlsFiles" . }}
proxy = { namespace = {{ include "kuik.proxyNamespace" . | toJson }}, daemonset = "{{ include "kuik.fullname" . }}-proxy" }
{{- if include "kuik.prefetch" . | fromJson }}
prefetch = true
{{- end }}
{{ include "kuik.grpcNodes" . }}
{{- end -}}

{{- define "kuik.config.policy" -}}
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

{{- define "kuik.config.controller" -}}
admin = "{{ .Values.listenAddress }}:8080"
namespace = {{ toJson .Release.Namespace }}
fullname = {{ include "kuik.fullname" . | toJson }}
cluster_domain = {{ toJson .Values.clusterDomain }}
proxy_namespace = {{ include "kuik.proxyNamespace" . | toJson }}
proxy_port = {{ int .Values.proxy.hostPort }}
expiry_delay_days = {{ int .Values.cachedImagesExpiryDelay }}
architectures = {{ toJson .Values.architectures }}
max_concurrent_reconciles = {{ int .Values.controllers.maxConcurrentCachedImageReconciles }}
ignored_namespaces = {{ include "kuik.uncachedNamespaces" . }}
restore = { enabled = {{ .Values.controllers.restoreImages }} }
{{- if not (include "kuik.rewrites" .) }}
rewrites = false
{{- end }}
{{- if include "kuik.storeProvider" . }}
bootstrap_namespaces = {{ concat (include "kuik.bootstrapNamespaces" . | fromJsonArray) (include "kuik.fallbackNamespaces" . | fromJsonArray) | uniq | toJson }}
{{- end }}
{{- with include "kuik.ownImagePort" . }}
own_image = { image = {{ include "kuik.image" (dict "root" $ "component" "proxy") | toJson }}, node_port = {{ . }} }
{{- end }}
{{- with include "kuik.prefetch" . | fromJson }}
prefetch = { nodes_at_once = {{ int .nodesAtOnce }} }
{{- end }}
{{- if .Values.registry.persistence.replaceLost }}
replace_lost_volumes = true
{{- end }}
{{- include "kuik.config.controllerAccess" . }}
{{ include "kuik.grpcNodes" . }}

[certificates]
{{- if eq .Values.certificates.mode "self" }}
mode = "self"
{{- else }}
mode = "provided"
tls = {{ include "kuik.tlsFiles" . }}
{{- end }}
{{- end -}}

{{/*
Checksum of a component's configuration. Pods restart when it changes. It leaves out what running pods learn without a restart:
the webhook's policy, the access rules, the source registries of cache nodes and proxies, and the list of cache nodes.
Arguments: root, component.
*/}}
{{- define "kuik.checksum" -}}
{{- $file := index (dict "registry" "cache-node" "proxy" "proxy" "webhook" "webhook" "controllers" "controller") .component -}}
{{- $text := include (printf "kuik.config.%s" $file) .root -}}
{{- range list "kuik.config.access" "kuik.config.controllerAccess" "kuik.config.upstream" "kuik.config.parent" "kuik.peers" "kuik.registryNodes" "kuik.grpcNodes" -}}
{{- $text = $text | replace (include . $.root) "" -}}
{{- end -}}
{{- $text | trim | sha256sum | trunc 32 -}}
{{- end -}}
