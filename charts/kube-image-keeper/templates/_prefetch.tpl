{{/*
The values of prefetching as JSON; `{}` if it is disabled. The defaults here are for `helm upgrade --reuse-values`: the
values of an earlier chart lack the whole block.
*/}}
{{- define "kuik.prefetch" -}}
{{- $prefetch := dict -}}
{{- if (.Values.prefetch | default dict).enabled -}}
{{- $prefetch = deepCopy .Values.prefetch -}}
{{- $resources := dict "requests" (dict "cpu" "0" "memory" "0") "limits" (dict "memory" "64Mi") -}}
{{- $hasPeers := not (empty (include "kuik.peerExchange" . | fromJson).contentStore) -}}
{{- $_ := set $prefetch "nodesAtOnce" ($prefetch.nodesAtOnce | default (ternary 300 20 $hasPeers)) -}}
{{- $defaults := dict "tolerations" (list (dict "operator" "Exists")) "resources" $resources -}}
{{- range $key, $default := $defaults }}{{ if not (hasKey $prefetch $key) }}{{ $_ := set $prefetch $key $default }}{{ end }}{{ end -}}
{{- end -}}
{{- toJson $prefetch -}}
{{- end -}}
