{{- /* The dashboard selects an install by this label. The namespace is not enough, as the proxies have their own. */}}
{{- $name := printf "%s/%s" .Release.Namespace .Release.Name }}
{{- $install := dict "action" "replace" "targetLabel" "kuik_install" "replacement" $name }}
{{- range $component := list "proxy" "webhook" "controllers" }}
{{- $it := dict "root" $ "component" $component }}
{{- $monitor := (index $.Values $component).podMonitor }}
{{- if $monitor.create }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "kuik.fullname" $ }}-{{ $component }}
  namespace: {{ include "kuik.namespaceOf" $it }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
    {{- with $monitor.extraLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "kuik.selectorLabels" $it | nindent 6 }}
  podMetricsEndpoints:
    - path: /metrics
      interval: {{ $monitor.scrapeInterval }}
      scrapeTimeout: {{ $monitor.scrapeTimeout }}
      {{- if eq $component "proxy" }}
      {{- /* The proxy pod declares no port, so Prometheus makes a target of each container. This keeps one, and sets its address. */}}
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_container_name]
          regex: proxy
          action: keep
        - sourceLabels: [__meta_kubernetes_pod_host_ip]
          regex: ([^:]+)
          targetLabel: __address__
          replacement: $1:{{ include "kuik.metricsPort" $ }}
        - sourceLabels: [__meta_kubernetes_pod_host_ip]
          regex: (.*:.*)
          targetLabel: __address__
          replacement: "[$1]:{{ include "kuik.metricsPort" $ }}"
      {{- else }}
      port: admin
      relabelings:
      {{- end }}
        {{- prepend ($monitor.relabelings | default list) $install | toYaml | nindent 8 }}
{{- end }}
{{- end }}
{{- $it := dict "root" . "component" "registry" }}
{{- $monitor := .Values.registry.serviceMonitor }}
{{- if $monitor.create }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "kuik.fullname" . }}-registry
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
    {{- with $monitor.extraLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "kuik.selectorLabels" $it | nindent 6 }}
      kuik.enix.io/service: peers
  endpoints:
    - port: admin
      path: /metrics
      interval: {{ $monitor.scrapeInterval }}
      scrapeTimeout: {{ $monitor.scrapeTimeout }}
      relabelings:
        {{- prepend ($monitor.relabelings | default list) $install | toYaml | nindent 8 }}
{{- end }}
