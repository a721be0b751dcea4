{{/*
Number of cache nodes that the configuration lists. Without `registry.replicas` an autoscaler decides, so this is the current number,
or the initial number. It is at least one, also while the cache is scaled to zero.
*/}}
{{- define "kuik.replicas" -}}
{{- include "kuik.replicasField" . | trimPrefix "replicas: " | default "1" | int | max 1 -}}
{{- end -}}

{{/*
The field `replicas` of the StatefulSet. If the value is null, this repeats the current number, because Helm resets a field that is
missing now but was there before, and cache nodes would be removed. Without a cluster to query, the field is left out.
*/}}
{{- define "kuik.replicasField" -}}
{{- if not (kindIs "invalid" .Values.registry.replicas) -}}
replicas: {{ int .Values.registry.replicas }}
{{- else if include "kuik.clusterAnswers" . -}}
replicas: {{ dig "spec" "replicas" 3 (include "kuik.existingRegistry" . | fromJson) | int }}
{{- end -}}
{{- end -}}
