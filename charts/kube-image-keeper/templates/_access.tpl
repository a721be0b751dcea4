{{/* Notes about access rules, one line each. */}}

{{- define "kuik.accessWarnings" -}}
{{- $rules := (.Values.access | default dict).rules | default list -}}
{{- $clouds := list -}}
{{- range $rules }}{{ $clouds = append $clouds (.credentials | default "") }}{{ end -}}
{{- $own := (.Values.registry.serviceAccount | default dict).annotations | default dict -}}
{{- $annotations := dict "aws" "eks.amazonaws.com/role-arn" "gcp" "iam.gke.io/gcp-service-account" "azure" "azure.workload.identity/client-id" -}}
{{- range $cloud, $key := $annotations -}}
{{- /* In v1 the controllers fetched images, so their service account had the identity. */ -}}
{{- if and (hasKey (($.Values.serviceAccount | default dict).annotations | default dict) $key) (not (and (hasKey $own $key) (has $cloud $clouds))) }}
- serviceAccount.annotations: not used: the cache nodes fetch images now. Move {{ $key }} to registry.serviceAccount.annotations, let that identity trust the service account {{ $.Release.Namespace }}/{{ include "kuik.serviceAccount" (dict "root" $ "component" "registry") }}, and add a rule with "credentials: {{ $cloud }}" to access.rules (docs/start/migrate-from-v1.md)
{{- end -}}
{{- end -}}
{{- range $rules }}{{ if not (contains "*" .repositories) }}
- access.rules: {{ .repositories }} is one repository; for the repositories below it, write {{ .repositories }}/*
{{- end }}{{ end -}}
{{- $hosts := dict "aws" "[.]dkr[.-]ecr[.-]" "gcp" "([.]pkg[.]dev|gcr[.]io)/" "azure" "[.]azurecr[.][a-z]+/" -}}
{{- range $rule := $rules }}{{ range $cloud, $host := $hosts }}
{{- if and (regexMatch $host $rule.repositories) (ne $cloud ($rule.credentials | default "")) }}
- access.rules: the rule for {{ $rule.repositories }} needs "credentials: {{ $cloud }}" to use the cache nodes' identity
{{- end }}{{ end }}{{ end -}}
{{- if and (has "azure" $clouds) (hasKey $own $annotations.azure) (not (hasKey (.Values.registry.podLabels | default dict) "azure.workload.identity/use")) }}
- registry.podLabels: add azure.workload.identity/use: "true", or the cache nodes get no identity
{{- end -}}
{{- end -}}
