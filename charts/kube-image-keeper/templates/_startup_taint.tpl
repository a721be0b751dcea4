{{/*
The values of the startup taint as JSON; `{}` if it is disabled. The defaults here are for `helm upgrade --reuse-values`: the
values of an earlier chart lack the whole block.
*/}}
{{- define "kuik.startupTaint" -}}
{{- $taint := dict -}}
{{- with .Values.startupTaint }}{{ if .enabled -}}
{{- $taint = dict "key" (.key | default "startup-taint.cluster-autoscaler.kubernetes.io/kuik") "timeout" (ternary "5m" (toString .timeout) (kindIs "invalid" .timeout)) "prefetches" (.prefetches | default list) -}}
{{- if not (regexMatch "^([a-z0-9]([-a-z0-9.]*[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$" $taint.key) -}}
{{- fail (printf "\n\nstartupTaint.key: %q is not the key of a taint; write it without a value or an effect, such as example.com/not-ready\n" $taint.key) -}}
{{- end -}}
{{- if regexMatch "^node[.](cloudprovider[.])?kubernetes[.]io/" $taint.key -}}
{{- fail (printf "\n\nstartupTaint.key: Kubernetes itself manages %s; choose a key that only kuik uses\n" $taint.key) -}}
{{- end -}}
{{- if not (and (regexMatch "^([0-9]{1,6}[hms])+$" $taint.timeout) (regexMatch "[1-9]" $taint.timeout)) -}}
{{- fail (printf "\n\nstartupTaint.timeout: %q is not a duration above zero; write one such as 90s or 5m\n" $taint.timeout) -}}
{{- end -}}
{{- if and $taint.prefetches (not (include "kuik.prefetch" $ | fromJson)) -}}
{{- fail "\n\nstartupTaint.prefetches: no Prefetch is carried out; set prefetch.enabled to true, or empty the list\n" -}}
{{- end -}}
{{- end }}{{ end -}}
{{- toJson $taint -}}
{{- end -}}

{{/* The tolerations of one of kuik's pods, which must start on a node that waits for kuik. Arguments: root, own (a list). */}}
{{- define "kuik.tolerations" -}}
{{- $all := concat (.own | default list) (.root.Values.global.tolerations | default list) -}}
{{- with include "kuik.startupTaint" .root | fromJson }}{{ $all = append $all (dict "key" .key "operator" "Exists") }}{{ end -}}
{{- with $all -}}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end -}}
{{- end -}}
