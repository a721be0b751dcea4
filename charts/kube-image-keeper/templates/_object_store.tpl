{{/* The object store, from the values of kube-image-keeper v1, which are the settings of distribution's storage drivers. */}}

{{/* The providers that have a bucket in the values, separated by spaces. Only the first is used. */}}
{{- define "kuik.storeProviders" -}}
{{- $providers := list -}}
{{- range list "s3" "gcs" "azure" -}}
{{- if get (get $.Values.registry.persistence . | default dict) (ternary "container" "bucket" (eq . "azure")) }}{{ $providers = append $providers . }}{{ end -}}
{{- end -}}
{{- join " " $providers -}}
{{- end -}}

{{- define "kuik.storeProvider" -}}
{{- include "kuik.storeProviders" . | splitList " " | first -}}
{{- end -}}

{{/* The keys whose values are true or false, separated by spaces. */}}
{{- define "kuik.storeSwitches" -}}
encrypt secure forcepathstyle skipverify v4auth
{{- end -}}

{{/* The values of the provider as JSON, all as text. Each spelling of a switch that v1's registry took becomes "true" or "false". */}}
{{- define "kuik.storeValues" -}}
{{- $texts := dict -}}
{{- range $key, $value := get .Values.registry.persistence (include "kuik.storeProvider" .) | default dict -}}
{{- if not (kindIs "invalid" $value) -}}
{{- $_ := set $texts (lower $key) (ternary $value (toJson $value) (kindIs "string" $value)) -}}
{{- end -}}
{{- end -}}
{{- range $key := include "kuik.storeSwitches" . | splitList " " -}}
{{- $text := get $texts $key | trim | lower -}}
{{- if has $text (list "true" "t" "1" "yes" "y" "on") }}{{ $_ := set $texts $key "true" }}{{ end -}}
{{- if has $text (list "false" "f" "0" "no" "n" "off") }}{{ $_ := set $texts $key "false" }}{{ end -}}
{{- end -}}
{{- toJson $texts -}}
{{- end -}}

{{/* The URL of the server; empty for the provider's own. */}}
{{- define "kuik.storeEndpoint" -}}
{{- $store := include "kuik.storeValues" . | fromJson -}}
{{- $endpoint := $store.regionendpoint | default $store.serviceurl | default "" -}}
{{- if and $store.realm $store.accountname (not $endpoint) }}{{ $endpoint = printf "%s.blob.%s" $store.accountname $store.realm }}{{ end -}}
{{- if and $endpoint (not (contains "://" $endpoint)) }}{{ ternary "http" "https" (eq (get $store "secure") "false") }}://{{ end -}}
{{- trimSuffix "/" $endpoint -}}
{{- end -}}

{{- define "kuik.storeUrl" -}}
{{- $store := include "kuik.storeValues" . | fromJson -}}
{{- $provider := include "kuik.storeProvider" . -}}
{{- $options := dict "endpoint" (include "kuik.storeEndpoint" .) "credentials" (ternary "instance" "" (.Values.registry.persistence.instanceCredentials | default false)) -}}
{{- if eq $provider "s3" -}}
{{- $_ := set $options "region" $store.region -}}
{{- if eq (get $store "forcepathstyle") "false" }}{{ $_ := set $options "style" "virtual" }}{{ end -}}
{{- if eq (get $store "encrypt") "true" -}}
{{- $_ := set $options "encryption" (ternary "AES256" "aws:kms" (empty $store.keyid)) -}}
{{- $_ := set $options "kms_key_id" $store.keyid -}}
{{- end -}}
{{- end -}}
{{- $query := list -}}
{{- range $name, $value := $options }}{{ if $value }}{{ $query = append $query (printf "%s=%s" $name (urlquery $value)) }}{{ end }}{{ end -}}
{{- $prefix := get $store "rootdirectory" | trimAll "/" | replace "%" "%25" | replace "?" "%3F" | replace "&" "%26" -}}
{{- get (dict "s3" "s3" "gcs" "gs" "azure" "az") $provider }}://{{ $store.bucket | default $store.container }}/{{ $prefix }}{{ with $query }}?{{ join "&" . }}{{ end -}}
{{- end -}}

{{- define "kuik.blobHome" -}}
{{- .Values.registry.persistence.blobHome | default "store" -}}
{{- end -}}

{{/* The namespaces whose images stay on the cache nodes, as JSON. The object store's namespace is known if its endpoint is a Service. */}}
{{- define "kuik.bootstrapNamespaces" -}}
{{- $labels := include "kuik.storeEndpoint" . | trimPrefix "http://" | trimPrefix "https://" | regexFind "^[^/:\\[]*" | lower | splitList "." -}}
{{- $own := list -}}
{{- if eq (len $labels) 1 -}}
{{- if first $labels }}{{ $own = list .Release.Namespace }}{{ end -}}
{{- else if has "svc" (slice $labels 2) -}}
{{- $name := "" -}}
{{- range $labels }}{{ if and (eq . "svc") (not $own) }}{{ $own = list $name }}{{ end }}{{ $name = . }}{{ end -}}
{{- else if eq (len $labels) 2 -}}
{{- $own = list (last $labels) -}}
{{- end -}}
{{- concat $own (.Values.registry.persistence.bootstrapNamespaces | default list) (list "kube-system") | uniq | toJson -}}
{{- end -}}

{{- define "kuik.config.objectStore" -}}
{{- if include "kuik.storeProvider" . }}

[object_store]
url = {{ include "kuik.storeUrl" . | toJson }}
home = {{ include "kuik.blobHome" . | toJson }}
credentials_dir = "/etc/kuik/object-store"
{{- end -}}
{{- end -}}

{{/* The credentials in the values, as JSON, by the name of their file. */}}
{{- define "kuik.storeKeys" -}}
{{- $store := include "kuik.storeValues" . | fromJson -}}
{{- $keys := dict -}}
{{- range $key, $file := dict "accesskey" "AWS_ACCESS_KEY_ID" "secretkey" "AWS_SECRET_ACCESS_KEY" "sessiontoken" "AWS_SESSION_TOKEN"
  "credentials" "GOOGLE_SERVICE_ACCOUNT_KEY" "keyfile" "GOOGLE_APPLICATION_CREDENTIALS"
  "accountname" "AZURE_STORAGE_ACCOUNT_NAME" "accountkey" "AZURE_STORAGE_ACCOUNT_KEY" -}}
{{- $isOwn := or (ne $key "credentials") (eq (include "kuik.storeProvider" $) "gcs") -}}
{{- if and $isOwn (get $store $key) }}{{ $_ := set $keys $file (get $store $key) }}{{ end -}}
{{- end -}}
{{- toJson $keys -}}
{{- end -}}

{{- define "kuik.storeExistingSecret" -}}
{{- get .Values.registry.persistence (printf "%sExistingSecret" (include "kuik.storeProvider" .)) | default "" -}}
{{- end -}}

{{/* Both Secrets are optional: without them, cache nodes still serve from their disks. Files of the second Secret take precedence. */}}
{{- define "kuik.storeVolume" -}}
{{- $files := dict
  "s3" (dict "accessKey" "AWS_ACCESS_KEY_ID" "secretKey" "AWS_SECRET_ACCESS_KEY")
  "gcs" (dict "credentials.json" "GOOGLE_SERVICE_ACCOUNT_KEY")
  "azure" (dict "accountname" "AZURE_STORAGE_ACCOUNT_NAME" "accountkey" "AZURE_STORAGE_ACCOUNT_KEY") -}}
- name: object-store
  projected:
    defaultMode: 288
    sources:
      - secret:
          name: {{ include "kuik.fullname" . }}-object-store
          optional: true
      {{- with include "kuik.storeExistingSecret" . }}
      - secret:
          name: {{ . }}
          optional: true
          items:
            {{- range $key, $file := get $files (include "kuik.storeProvider" $) }}
            - key: {{ $key }}
              path: {{ $file }}
            {{- end }}
      {{- end }}
{{- end -}}

{{/* Fails on values with which the cache nodes would not start, or which would be less safe than the values request. */}}
{{- define "kuik.checkStore" -}}
{{- $store := include "kuik.storeValues" . | fromJson -}}
{{- $problem := "" -}}
{{- $addressKey := "" -}}
{{- range $key, $value := $store -}}
{{- /* A misspelt key selects the cloud's own address. Values that name this address work, so they only get a warning. */ -}}
{{- $isMisspelt := regexMatch "^((region.?)?endpoint.*|(service.?)?url)$" $key -}}
{{- $isCloud := regexMatch "amazonaws[.]com|googleapis[.]com|windows[.]net" (toString $value) -}}
{{- if and $value (or (eq $key "endpoint") (and $isMisspelt (not $isCloud))) }}{{ $addressKey = $key }}{{ end -}}
{{- end -}}
{{- if eq (get $store "skipverify") "true" -}}
{{- $problem = "skipverify is not supported: put the store's CA into rootCertificateAuthorities" -}}
{{- else if eq (get $store "v4auth") "false" -}}
{{- $problem = "v4auth: false is not supported: the store must accept signatures of version 4" -}}
{{- else if not (regexMatch "^[A-Za-z0-9][A-Za-z0-9._-]*$" ($store.bucket | default $store.container)) -}}
{{- $problem = "the bucket's name may only have letters, digits, dots, dashes and underscores; a prefix goes in rootdirectory" -}}
{{- else if not (regexMatch "^(https?://[A-Za-z0-9\\[][A-Za-z0-9._:/\\[\\]-]*)?$" (include "kuik.storeEndpoint" .)) -}}
{{- $problem = "the endpoint must be HOST, http://HOST:PORT or https://HOST, without a user" -}}
{{- else if and $addressKey (not $store.regionendpoint) (not $store.serviceurl) -}}
{{- $problem = printf "the key for the store's address is regionendpoint (S3) or serviceurl (Azure), not %s" $addressKey -}}
{{- else if and $store.realm (not $store.accountname) (not $store.serviceurl) -}}
{{- $problem = "realm needs accountname in the values: set it, or serviceurl" -}}
{{- else if not (regexMatch "^([A-Za-z0-9][A-Za-z0-9_-]*)?$" (get $store "region")) -}}
{{- $problem = "region must be a name such as eu-west-1" -}}
{{- else if not (regexMatch "^([!-~]*[!-.0-~])?$" (get $store "keyid")) -}}
{{- $problem = "keyid must be the id or the ARN of a key" -}}
{{- else if regexMatch "(^|/)\\.\\.?(/|$)|\\p{Cc}" (get $store "rootdirectory") -}}
{{- $problem = "rootdirectory must not have control characters, or . or .. between slashes" -}}
{{- end -}}
{{- range include "kuik.storeSwitches" . | splitList " " -}}
{{- if not (has (get $store .) (list "" "true" "false")) }}{{ $problem = printf "%s must be true or false" . }}{{ end -}}
{{- end -}}
{{- with $problem }}{{ fail (printf "\n\nregistry.persistence.%s: %s\n" (include "kuik.storeProvider" $) .) }}{{ end -}}
{{- end -}}

{{- define "kuik.storeWarnings" -}}
{{- $provider := include "kuik.storeProvider" . -}}
{{- range $other := list "s3" "gcs" "azure" -}}
{{- if and (or (get $.Values.registry.persistence $other) (get $.Values.registry.persistence (printf "%sExistingSecret" $other))) (ne $other $provider) }}
- registry.persistence.{{ $other }}: not used: {{ if has $other (include "kuik.storeProviders" $ | splitList " ") }}there is one object store, and {{ $provider }} takes precedence{{ else }}it has no {{ ternary "container" "bucket" (eq $other "azure") }}{{ end }}
{{- end -}}
{{- end -}}
{{- $hadStore := false -}}
{{- range include "kuik.existingRegistry" . | fromJson | dig "spec" "template" "spec" "volumes" list -}}
{{- $hadStore = or $hadStore (eq .name "object-store") -}}
{{- end -}}
{{- if and $hadStore (not $provider) }}
- registry.persistence: these values remove the object store, so images that only its bucket has are no longer served. If you forgot your values file, upgrade again with --values
{{- end -}}
{{- if $provider -}}
{{- $store := include "kuik.storeValues" . | fromJson -}}
{{- $known := dict
  "s3" (list "bucket" "region" "regionendpoint" "secure" "accesskey" "secretkey" "sessiontoken" "forcepathstyle" "encrypt" "keyid" "skipverify" "v4auth")
  "gcs" (list "bucket" "credentials" "keyfile")
  "azure" (list "container" "accountname" "accountkey" "realm" "serviceurl") -}}
{{- range keys $store | sortAlpha }}{{ if not (has . (append (get $known $provider) "rootdirectory")) }}
- registry.persistence.{{ $provider }}.{{ . }}: not used: it is misspelt, or only v1's registry knew it. The keys are {{ get $known $provider | join ", " }} and rootdirectory
{{- end }}{{ end -}}
{{- if and (hasKey $store "regionendpoint") (not $store.regionendpoint) }}
- registry.persistence.s3.regionendpoint: it is empty, so the store is Amazon S3
{{- end -}}
{{- if and $store.keyid (eq $provider "s3") (ne (get $store "encrypt") "true") }}
- registry.persistence.s3.keyid: not used: it needs encrypt=true
{{- end -}}
{{- $isService := regexMatch "^(https?://[^./]+|http://[^./]+\\.[^./]+|https?://([^./]+\\.){2,}svc(\\.[^/]*|:\\d+)?)(/|$)" (include "kuik.storeEndpoint" . | lower) -}}
{{- if and (regexMatch "(?i)name: https?_proxy" (include "kuik.inheritedProxyEnv" .)) (not $isService) }}
- registry.persistence.{{ $provider }}: unlike in v1, requests to the store use the proxy in controllers.env. To reach the store directly, add it to no_proxy
{{- end -}}
{{- $keys := omit (include "kuik.storeKeys" . | fromJson) "AZURE_STORAGE_ACCOUNT_NAME" "AWS_ACCESS_KEY_ID" -}}
{{- if not (or $keys (include "kuik.storeExistingSecret" .) .Values.registry.persistence.instanceCredentials) }}
- registry.persistence.{{ $provider }}: there are no keys, so the cache nodes need a role for their service account. For the identity of their machine, and for GKE's Workload Identity, set registry.persistence.instanceCredentials=true
{{- end -}}
{{- if .Release.IsUpgrade }}
- registry.persistence.{{ $provider }}: an upgrade moves no blobs. If kubectl kuik status says that the store has none, run kubectl kuik blobs check, and then kubectl kuik blobs move --to {{ include "kuik.blobHome" . | replace "nodes" "store" }}
{{- end -}}
{{- end -}}
{{- end -}}
