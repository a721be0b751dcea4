{{- $it := dict "root" . "component" "registry" }}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kuik.fullname" . }}-registry
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
  {{- with .Values.registry.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.registry.service.type }}
  selector:
    {{- include "kuik.selectorLabels" $it | nindent 4 }}
  ports:
    - name: registry
      port: 5000
      targetPort: registry
---
{{- /* Gives each cache node a DNS name, also before it is ready, because cache nodes must find each other to become ready. */}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kuik.fullname" . }}-registry-peers
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
    kuik.enix.io/service: peers
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "kuik.selectorLabels" $it | nindent 4 }}
  ports:
    - name: registry
      port: 5000
      targetPort: registry
    - name: grpc
      port: 5001
      targetPort: grpc
    - name: admin
      port: 8080
      targetPort: admin
{{- with include "kuik.ownImagePort" . }}
---
{{- /* For Kubernetes nodes without a kuik proxy yet. A NodePort, because container runtimes accept plain HTTP only from localhost. */}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kuik.fullname" $ }}-own-image
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
spec:
  type: NodePort
  selector:
    {{- include "kuik.selectorLabels" $it | nindent 4 }}
  ports:
    - name: own-image
      port: 5002
      targetPort: 5002
      nodePort: {{ . }}
{{- end }}
{{- with include "kuik.share" . | fromJson }}
{{- $service := .service | default dict }}
---
{{- /* The target port has a name, so that pods without it get no connections during a rollout. */}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "kuik.fullname" $ }}-share
  namespace: {{ $.Release.Namespace }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
  {{- with $service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $service.type | default "ClusterIP" }}
  {{- with $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  selector:
    {{- include "kuik.selectorLabels" $it | nindent 4 }}
  ports:
    - name: share
      port: {{ $service.port | default 5003 | int }}
      targetPort: share
      {{- with $service.nodePort }}
      nodePort: {{ int . }}
      {{- end }}
{{- end }}
