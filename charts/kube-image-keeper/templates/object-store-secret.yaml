{{- with include "kuik.storeKeys" . | fromJson }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "kuik.fullname" $ }}-object-store
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "kuik.labels" (dict "root" $ "component" "registry") | nindent 4 }}
type: Opaque
data:
  {{- range $file, $value := . }}
  {{ $file }}: {{ b64enc $value | quote }}
  {{- end }}
{{- end }}
