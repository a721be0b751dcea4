{{- /*
caBundle is set here only with existing certificates. Otherwise the controllers write it with their own field manager, and an
upgrade that does not mention the field leaves it as it is.
The first webhook handles pods that are created with images behind the proxy, even if the second webhook's selectors exclude them: a
label must not give access to other namespaces' private images. It is first, so that it sees pods before the second rewrites them.
Add or remove no webhook here: with server-side apply, its caBundle would remain as an invalid entry. So in mirror mode the second
webhook stays, and is idle: it has no rules.
*/}}
{{- define "kuik.webhookCall" -}}
admissionReviewVersions: [v1]
clientConfig:
  {{- if eq .root.Values.certificates.mode "existing" }}
  caBundle: {{ required "certificates.caBundle is needed with certificates.mode existing" .root.Values.certificates.caBundle }}
  {{- end }}
  service:
    name: {{ include "kuik.fullname" .root }}-webhook
    namespace: {{ .root.Release.Namespace }}
    path: {{ .path }}
    port: 443
failurePolicy: Ignore
matchPolicy: Equivalent
sideEffects: None
timeoutSeconds: {{ .root.Values.webhook.timeoutSeconds }}
{{- if .isIdle }}
rules: []
{{- else }}
rules:
  - apiGroups: [""]
    apiVersions: [v1]
    operations: [CREATE, UPDATE{{ if .seesDeletions }}, DELETE{{ end }}]
    resources: [pods]
    scope: Namespaced
  - apiGroups: [""]
    apiVersions: [v1]
    operations: [UPDATE]
    resources: [pods/ephemeralcontainers]
    scope: Namespaced
{{- end }}
{{- end -}}

{{- /* Selects the pods that have not opted out. Arguments: root, ignored (namespaces, as JSON), label (that pods must have; optional). */}}
{{- define "kuik.webhookSelectors" -}}
namespaceSelector:
  matchExpressions:
    - key: kubernetes.io/metadata.name
      operator: NotIn
      values: {{ .ignored }}
    - key: kube-image-keeper.enix.io/image-caching-policy
      operator: NotIn
      values: [ignore]
    {{- /* AKS requires every webhook to exclude the namespaces that it manages itself. */}}
    - key: control-plane
      operator: NotIn
      values: ["true"]
    - key: kubernetes.azure.com/managedby
      operator: NotIn
      values: [aks]
objectSelector:
  matchExpressions:
    - key: kube-image-keeper.enix.io/image-caching-policy
      operator: NotIn
      values: [ignore]
    {{- with .root.Values.controllers.webhook.objectSelector.matchExpressions }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- with .label }}
    - key: {{ . }}
      operator: Exists
    {{- end }}
{{- end -}}

{{- /* A deletion has no object. The webhook needs it only to find operators that keep replacing their pods. */}}
{{- define "kuik.webhookConditions" -}}
- name: not-a-static-pod
  expression: "request.operation == 'DELETE' || !has(object.metadata.annotations) || !('kubernetes.io/config.mirror' in object.metadata.annotations)"
- name: not-going
  expression: "!has((request.operation == 'DELETE' ? oldObject : object).metadata.deletionTimestamp)"
- name: deleted-by-an-operator
  expression: >-
    request.operation != 'DELETE' || has(oldObject.metadata.ownerReferences) &&
    oldObject.metadata.ownerReferences.exists(o, !o.apiVersion.startsWith('apps/') && !o.apiVersion.startsWith('batch/'))
{{- end -}}

{{- /* True if any image of the pod names the proxies' port, whatever address of the node it has. */}}
{{- define "kuik.namesTheProxy" -}}
{{- $proxy := printf "matches('^[^/]+:0*%d/')" (int .Values.proxy.hostPort) -}}
{{- range $list := list "containers" "initContainers" "ephemeralContainers" -}}
(has(object.spec.{{ $list }}) && object.spec.{{ $list }}.exists(c, has(c.image) && c.image.{{ $proxy }})) ||
{{ end -}}
(has(object.spec.volumes) && object.spec.volumes.exists(v, has(v.image) && has(v.image.reference) && v.image.reference.{{ $proxy }}))
{{- end -}}

{{- /* Arguments: root, name (after the full name). */}}
{{- define "kuik.webhookConfiguration" -}}
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ include "kuik.fullname" .root }}-{{ .name }}
  labels:
    {{- include "kuik.labels" (dict "root" .root "component" "webhook") | nindent 4 }}
  annotations:
    {{- /* Stops AKS from adding its own namespaces to the selectors, which would conflict with the next server-side apply. */}}
    admissions.enforcer/disabled: "true"
    {{- if eq .root.Values.certificates.mode "certManager" }}
    cert-manager.io/inject-ca-from: {{ .root.Release.Namespace }}/{{ include "kuik.fullname" .root }}-webhook
    {{- end }}
{{- end }}
{{ include "kuik.webhookConfiguration" (dict "root" . "name" "mutating-webhook") }}
webhooks:
  - name: behind-proxy.kuik.enix.io
    {{- include "kuik.webhookCall" (dict "root" . "path" "/behind-proxy-core-v1-pod") | nindent 4 }}
    reinvocationPolicy: Never
    namespaceSelector:
      matchExpressions:
        - key: kubernetes.io/metadata.name
          operator: NotIn
          values: {{ include "kuik.systemNamespaces" . }}
    {{- if semverCompare ">=1.30-0" (include "kuik.kubeVersion" .) }}
    matchConditions:
      {{- include "kuik.webhookConditions" . | nindent 6 }}
      - name: names-the-proxy
        expression: |-
          {{- include "kuik.namesTheProxy" . | nindent 10 }}
    {{- end }}
  - name: pods.kuik.enix.io
    {{- include "kuik.webhookCall" (dict "root" . "path" "/mutate-core-v1-pod" "seesDeletions" true "isIdle" (not (include "kuik.rewrites" .))) | nindent 4 }}
    reinvocationPolicy: IfNeeded
    {{- include "kuik.webhookSelectors" (dict "root" . "ignored" (include "kuik.ignoredNamespaces" .)) | nindent 4 }}
    {{- if semverCompare ">=1.30-0" (include "kuik.kubeVersion" .) }}
    matchConditions:
      {{- include "kuik.webhookConditions" . | nindent 6 }}
    {{- end }}
