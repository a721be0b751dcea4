{{- /*
The configuration for pods of the early 0.2.0 that restart while an upgrade replaces them: components refuse a file
with an unknown key. It is today's configuration without the values that were added since, so a new key must be written
only if its value is set.
*/ -}}
{{- $values := omit (deepCopy .Values) "access" "prefetch" "mode" "peers" "zones" -}}
{{- $_ := unset $values.freshness "checkInterval" -}}
{{- range $values.upstream.hosts }}{{ $_ := unset . "mirrors" }}{{ end -}}
{{- $root := set (omit . "Values") "Values" $values -}}
{{- $_ := set $root "IsForEarlierVersion" true -}}
{{- include "kuik.configMaps" (dict "root" $root "name" (printf "%s-config-2" (include "kuik.fullname" .))) }}
