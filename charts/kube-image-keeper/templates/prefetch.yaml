{{- /*
The controllers make prefetch pods from this template: they add the node and the images. The template owns these pods,
so Kubernetes deletes them with it.
*/}}
{{- $prefetch := include "kuik.prefetch" . | fromJson }}
{{- if $prefetch }}
{{- $root := dict "Values" (set (deepCopy .Values) "prefetch" $prefetch) "Release" .Release "Chart" .Chart "Capabilities" .Capabilities }}
{{- $it := dict "root" $root "component" "prefetch" }}
{{- $controllers := dict "root" . "component" "controllers" }}
{{- $name := printf "%s-prefetch" (include "kuik.fullname" .) }}
apiVersion: v1
kind: PodTemplate
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
template:
  metadata:
    annotations:
      {{- /* A sidecar would never end, and no prefetch pod should keep a node from being removed. */}}
      {{- $own := dict "sidecar.istio.io/inject" "false" "linkerd.io/inject" "disabled" "cluster-autoscaler.kubernetes.io/safe-to-evict" "true" }}
      {{- mergeOverwrite $own ($prefetch.podAnnotations | default dict) | toYaml | nindent 6 }}
    {{- include "kuik.podLabels" $it | nindent 4 }}
  spec:
    automountServiceAccountToken: false
    enableServiceLinks: false
    priorityClassName: {{ $prefetch.priorityClassName | default (printf "%s-low" $name) }}
    {{- with include "kuik.tolerations" (dict "root" . "own" $prefetch.tolerations) }}{{ . | nindent 4 }}{{ end }}
    {{- with include "kuik.imagePullSecrets" $controllers }}{{ . | nindent 4 }}{{ end }}
    {{- include "kuik.podSecurityContext" $it | nindent 4 }}
    containers:
      - name: prepare
        image: {{ include "kuik.image" $controllers }}
        {{- /* Never `Always`: the node has the image for its proxy, and kuik's registry may be down. */}}
        imagePullPolicy: {{ include "kuik.pullPolicy" $controllers | replace "Always" "IfNotPresent" }}
        command: [/usr/bin/kuik-controller, prepare-prefetch]
        terminationMessagePolicy: FallbackToLogsOnError
        {{- include "kuik.securityContext" $it | nindent 8 }}
        {{- include "kuik.resources" $it | nindent 8 }}
{{- if not $prefetch.priorityClassName }}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: {{ $name }}-low
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
description: Prefetch pods of kube-image-keeper give way to all other pods.
{{- /* The Cluster Autoscaler ignores pods below -10. The value of a class cannot change, so another value needs another name. */}}
value: -11
preemptionPolicy: Never
{{- end }}
{{- end }}
