{{- /*
This webhook only gets the dry runs by which the controllers ask whether a pod may fall back to the cache. No other request has its label.
*/ -}}
{{ include "kuik.webhookConfiguration" (dict "root" . "name" "mutating-webhook-fallback") }}
webhooks:
  - name: fallback.kuik.enix.io
    {{- include "kuik.webhookCall" (dict "root" . "path" "/fallback-core-v1-pod") | nindent 4 }}
    reinvocationPolicy: Never
    {{- include "kuik.webhookSelectors" (dict "root" . "ignored" (include "kuik.uncachedNamespaces" .) "label" "kuik.enix.io/fallback-trial") | nindent 4 }}
