{{- /*
RBAC cannot limit a permission to dry runs, so this policy does. Without it, the webhook's token could start a pod in kube-system.
A service account that the webhook shares with others gets no policy.
*/}}
{{- $webhook := dict "root" . "component" "webhook" }}
{{- $account := include "kuik.serviceAccount" $webhook }}
{{- $isOwn := and (include "kuik.serviceAccountValues" $webhook | fromYaml).create (ne $account (include "kuik.serviceAccount" (dict "root" . "component" "controllers"))) }}
{{- $hasApi := .Capabilities.APIVersions.Has "admissionregistration.k8s.io/v1/ValidatingAdmissionPolicy" }}
{{- if and .Values.rbac.create (ne (toString .Values.rbac.imagePolicies) "false") $isOwn $hasApi }}
{{- $name := printf "%s-webhook-dry-runs" (include "kuik.fullname" .) }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels:
    {{- include "kuik.labels" $webhook | nindent 4 }}
spec:
  matchConstraints:
    resourceRules:
      - apiGroups: [""]
        apiVersions: [v1]
        operations: [CREATE, UPDATE]
        resources: [pods, pods/ephemeralcontainers]
  matchConditions:
    - name: from-the-webhook
      expression: request.userInfo.username == 'system:serviceaccount:{{ .Release.Namespace }}:{{ $account }}'
  validations:
    - expression: has(request.dryRun) && request.dryRun
      message: the webhook of kube-image-keeper may change pods only in dry runs
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "kuik.labels" $webhook | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
