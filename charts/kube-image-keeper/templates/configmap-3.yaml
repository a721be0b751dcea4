{{- /* As configmap-2.yaml, for pods of the late 0.2.0. */ -}}
{{- $root := set (omit . "IsForEarlierVersion") "IsForEarlierVersion" true -}}
{{- include "kuik.configMaps" (dict "root" $root "name" (printf "%s-config-3" (include "kuik.fullname" .))) }}
