{{- $it := dict "root" . "component" "proxy" }}
{{- $mirrorMounts := include "kuik.mirrorMounts" . | fromJsonArray }}
{{- $contentStore := (include "kuik.peerExchange" . | fromJson).contentStore }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "kuik.fullname" . }}-proxy
  namespace: {{ include "kuik.proxyNamespace" . }}
  labels:
    {{- include "kuik.labels" $it | nindent 4 }}
  {{- $annotations := deepCopy (.Values.proxy.annotations | default dict) }}
  {{- if include "kuik.mirror" . | fromJson }}{{ $_ := set $annotations "kuik.enix.io/mirror-report-port" (include "kuik.metricsPort" .) }}{{ end }}
  {{- $_ := set $annotations "kuik.enix.io/proxy-port" (toString (int .Values.proxy.hostPort)) }}
  annotations:
    {{- toYaml $annotations | nindent 4 }}
spec:
  revisionHistoryLimit: {{ .Values.global.revisionHistoryLimit }}
  selector:
    matchLabels:
      {{- include "kuik.selectorLabels" $it | nindent 6 }}
  updateStrategy:
    {{- include "kuik.strategy" (dict "kind" "DaemonSet" "strategy" .Values.proxy.updateStrategy) | nindent 4 }}
  template:
    metadata:
      {{- include "kuik.podMetadata" $it | nindent 6 }}
    spec:
      serviceAccountName: {{ include "kuik.serviceAccount" $it }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- /* No port is declared, because during an upgrade the old and the new proxy share the node's ports. */}}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      terminationGracePeriodSeconds: {{ .Values.proxy.terminationGracePeriodSeconds }}
      {{- with include "kuik.imagePullSecrets" $it }}{{ . | nindent 6 }}{{ end }}
      {{- include "kuik.podSecurityContext" $it | nindent 6 }}
      {{- include "kuik.scheduling" $it | nindent 6 }}
      {{- with include "kuik.initContainers" $it }}{{ . | nindent 6 }}{{ end }}
      containers:
        - name: proxy
          image: {{ include "kuik.image" $it }}
          imagePullPolicy: {{ include "kuik.pullPolicy" $it }}
          command: [/usr/bin/kuik-proxy]
          args:
            - --config
            - /etc/kuik/config/proxy.toml
            {{- with include "kuik.args" $it }}{{ . | nindent 12 }}{{ end }}
          {{- include "kuik.env" $it | nindent 10 }}
          {{- include "kuik.securityContext" $it | nindent 10 }}
          {{- include "kuik.resources" $it | nindent 10 }}
          {{- $check := dict "exec" (dict "command" (list "/usr/bin/kuik-proxy" "check" "--config" "/etc/kuik/config/proxy.toml")) }}
          startupProbe:
            {{- include "kuik.probe" (dict "handler" $check "timing" dict "defaults" (dict "periodSeconds" 1 "timeoutSeconds" 5 "failureThreshold" 120)) | nindent 12 }}
          {{- /* Pulls wait for a proxy that hangs, so it gets no time to finish them. */}}
          livenessProbe:
            {{- include "kuik.probe" (dict "handler" $check "timing" .Values.proxy.livenessProbe "defaults" (dict "periodSeconds" 20 "timeoutSeconds" 5 "failureThreshold" 3 "terminationGracePeriodSeconds" 2)) | nindent 12 }}
          readinessProbe:
            {{- include "kuik.probe" (dict "handler" $check "timing" .Values.proxy.readinessProbe "defaults" (dict "periodSeconds" 5 "timeoutSeconds" 5 "failureThreshold" 2)) | nindent 12 }}
          volumeMounts:
            {{- include "kuik.volumeMounts" $it | nindent 12 }}
            - name: run
              mountPath: /run/kuik
            - name: recalls
              mountPath: /etc/kuik/recalls
              readOnly: true
            {{- if $contentStore }}
            - name: content-store
              mountPath: /var/lib/content-store
              readOnly: true
            {{- end }}
        {{- if $mirrorMounts }}
        {{- include "kuik.mirrorContainer" . | nindent 8 }}
        {{- end }}
        {{- with .Values.proxy.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- include "kuik.volumes" $it | nindent 8 }}
        - name: run
          emptyDir:
            medium: Memory
            sizeLimit: 32Mi
        - name: recalls
          configMap: {name: {{ include "kuik.fullname" . }}-recalls, optional: true}
        {{- /* A hostPath that does not exist would stop the whole pod, as on a node with another runtime. */}}
        {{- range $at, $path := $mirrorMounts }}
        - name: runtime-{{ $at }}
          hostPath: {path: {{ quote $path }}, type: DirectoryOrCreate}
        {{- end }}
        {{- with $contentStore }}
        - name: content-store
          hostPath: {path: {{ quote . }}, type: DirectoryOrCreate}
        {{- end }}
