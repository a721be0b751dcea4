{{- /*
Only the control port is closed to others: it accepts only kuik's own pods. The registry's port is for the proxies, which connect from
the host network and have no labels there. The webhook's port is for the API server. Both ports require a certificate or use TLS.
Ports that are open to everyone have no `from`: with Cilium an ipBlock, even one with all addresses, matches neither pods nor nodes.
Probes come from the node, which no policy blocks. Egress stays open, because source registries can be anywhere.
*/}}
{{- if .Values.networkPolicy.enabled }}
{{- $registry := ternary (list 5000 5002) (list 5000) (ne (include "kuik.ownImagePort" .) "") }}
{{- if include "kuik.share" . | fromJson }}{{ $registry = append $registry 5003 }}{{ end }}
{{- $ports := dict "registry" $registry "webhook" (list (include "kuik.webhookPort" . | int)) "controllers" list "registry-ui" (list 80) }}
{{- $page := ternary (list "registry-ui") list (not (empty (include "kuik.page" . | fromJson))) }}
{{- range $component := concat (list "registry" "webhook" "controllers") $page }}
{{- $it := dict "root" $ "component" $component }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "kuik.fullname" $ }}-{{ $component }}
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "kuik.selectorLabels" $it | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    {{- range index $ports $component }}
    - ports:
        - port: {{ . }}
          protocol: TCP
    {{- end }}
    {{- if eq $component "registry" }}
    - ports:
        - port: 5001
          protocol: TCP
      {{- /* On the host network the webhook has no labels, so only its certificate identifies it. */}}
      {{- if not $.Values.webhook.hostNetwork }}
      from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/name: {{ include "kuik.name" $ }}
              app.kubernetes.io/instance: {{ $.Release.Name }}
      {{- end }}
    {{- end }}
    - ports:
        - port: {{ include "kuik.adminPort" $it }}
          protocol: TCP
      {{- with $.Values.networkPolicy.metricsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
        {{- /* The web page reads the cache nodes' reports there. */}}
        {{- if and $page (eq $component "registry") }}
        - podSelector:
            matchLabels:
              {{- include "kuik.selectorLabels" (dict "root" $ "component" "registry-ui") | nindent 14 }}
        {{- end }}
      {{- end }}
{{- end }}
{{- end }}
