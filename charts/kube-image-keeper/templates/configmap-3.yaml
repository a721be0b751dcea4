{{- /* As configmap-2.yaml, for pods of the late 0.2.0. */ -}}
{{- $values := deepCopy .Values -}}
{{- range $rule := $values.upstream.hosts -}}
{{- range $rule.mirrors }}{{ if contains "=" . }}{{ $_ := set $rule "mirrors" (without $rule.mirrors .) }}{{ end }}{{ end -}}
{{- end -}}
{{- $root := set (omit . "Values") "Values" $values -}}
{{- $_ := set $root "IsForEarlierVersion" true -}}
{{- include "kuik.configMaps" (dict "root" $root "name" (printf "%s-config-3" (include "kuik.fullname" .))) }}
