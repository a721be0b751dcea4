{{- range $component := list "registry" "webhook" "controllers" }}
{{- $it := dict "root" $ "component" $component }}
{{- $values := index $.Values $component }}
{{- if $values.pdb.create }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kuik.fullname" $ }}-{{ $component }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "kuik.selectorLabels" $it | nindent 6 }}
  {{- if not (has (toString $values.pdb.minAvailable) (list "" "<nil>")) }}
  minAvailable: {{ $values.pdb.minAvailable }}
  {{- else }}
  maxUnavailable: {{ ternary 1 $values.pdb.maxUnavailable (has (toString $values.pdb.maxUnavailable) (list "" "<nil>")) }}
  {{- end }}
  {{- /* An unready cache node may have the last replica of a blob, so it must not always be evicted. Other components lose nothing. */}}
  {{- if and (ne $component "registry") (semverCompare ">=1.27-0" (include "kuik.kubeVersion" $)) }}
  unhealthyPodEvictionPolicy: AlwaysAllow
  {{- end }}
{{- end }}
{{- end }}
